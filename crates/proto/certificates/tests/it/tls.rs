//! Handshakes of rustls between two bundles, in memory.

use std::io::{Read as _, Write as _};
use std::sync::Arc;

use certificates::{Bundle, NODE_NAME};
use rustls::pki_types::CertificateDer;
use rustls::server::WebPkiClientVerifier;
use rustls::{
    ClientConfig, ClientConnection, Connection, Error, RootCertStore, ServerConfig, ServerConnection,
};

/// Performs a handshake between two bundles as taskd does: both present their certificates, and the caller requires the name that
/// all nodes share.
pub(crate) fn connect(caller: &str, node: &str) -> Result<(), Error> {
    let [caller, node] = [caller, node].map(|file| Bundle::read(file.as_bytes()).unwrap());
    #[expect(deprecated, reason = "the tests need no post-quantum key exchange, and ring has none")]
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let callers =
        WebPkiClientVerifier::builder_with_provider(roots(&node), Arc::clone(&provider)).build().unwrap();
    let server = ServerConfig::builder_with_provider(Arc::clone(&provider))
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_client_cert_verifier(callers)
        .with_single_cert(chain(&node), node.key)
        .unwrap();
    let client = ClientConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_root_certificates(roots(&caller))
        .with_client_auth_cert(chain(&caller), caller.key)
        .unwrap();
    let mut server: Connection = ServerConnection::new(Arc::new(server)).unwrap().into();
    let mut client: Connection =
        ClientConnection::new(Arc::new(client), NODE_NAME.try_into().unwrap()).unwrap().into();
    client.writer().write_all(b"hello").unwrap();
    // A few round trips are enough for the handshake and the message.
    for _ in 0..4 {
        pass(&mut client, &mut server)?;
        pass(&mut server, &mut client)?;
    }
    let mut heard = [0; 5];
    server.reader().read_exact(&mut heard).unwrap();
    assert_eq!(&heard, b"hello");
    Ok(())
}

fn pass(from: &mut Connection, to: &mut Connection) -> Result<(), Error> {
    let mut wire = Vec::new();
    while from.wants_write() {
        from.write_tls(&mut wire).unwrap();
    }
    let mut wire = wire.as_slice();
    while !wire.is_empty() {
        to.read_tls(&mut wire).unwrap();
        to.process_new_packets()?;
    }
    Ok(())
}

fn chain(bundle: &Bundle) -> Vec<CertificateDer<'static>> {
    bundle.chain.iter().map(|one| one.der.clone()).collect()
}

fn roots(bundle: &Bundle) -> Arc<RootCertStore> {
    let mut roots = RootCertStore::empty();
    for ca in &bundle.trusted {
        roots.add(ca.der.clone()).unwrap();
    }
    Arc::new(roots)
}
