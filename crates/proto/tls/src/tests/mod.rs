use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use rcgen::{
    BasicConstraints, CertificateParams, CertifiedIssuer, ExtendedKeyUsagePurpose, IsCa, KeyPair,
    KeyUsagePurpose,
};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, DuplexStream};
use tokio::time::timeout;

use super::*;

mod foreign;

type Ca = CertifiedIssuer<'static, KeyPair>;

const SOON: Duration = Duration::from_secs(10);

fn ca(name: &str) -> Ca {
    let mut params = CertificateParams::default();
    params.distinguished_name.push(rcgen::DnType::CommonName, name);
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign];
    CertifiedIssuer::self_signed(params, KeyPair::generate().unwrap()).unwrap()
}

/// Writes a bundle with a new key, a certificate signed by the first CA, and all CA certificates.
fn bundle(dir: &Path, names: &[&str], cas: &[&Ca]) -> PathBuf {
    let key = KeyPair::generate().unwrap();
    let names: Vec<_> = names.iter().map(|name| (*name).to_owned()).collect();
    let own = CertificateParams::new(names.clone()).unwrap().signed_by(&key, cas[0]).unwrap();
    let trusted: String = cas.iter().map(|ca| ca.pem()).collect();
    let path = dir.join(format!("{}-{}.pem", names.join("-"), cas.len()));
    std::fs::write(&path, format!("a note\n{}{}{trusted}", key.serialize_pem(), own.pem())).unwrap();
    path
}

fn load(path: PathBuf) -> Credentials {
    Files::bundle(path).load(NODE_NAME).unwrap()
}

type Ends = (io::Result<Session<DuplexStream>>, io::Result<Session<DuplexStream>>);

async fn meet(caller: &Tls, node: &Tls) -> Ends {
    let (near, far) = tokio::io::duplex(64 * 1024);
    timeout(SOON, async { tokio::join!(caller.connect(near), node.accept(far)) }).await.unwrap()
}

/// Sends a byte from the caller to the node, and back.
async fn talk(caller: &mut Session<DuplexStream>, node: &mut Session<DuplexStream>) -> io::Result<u8> {
    timeout(SOON, async {
        caller.write_all(&[7]).await?;
        caller.flush().await?;
        let byte = node.read_u8().await?;
        node.write_all(&[byte + 1]).await?;
        node.flush().await?;
        caller.read_u8().await
    })
    .await
    .unwrap()
}

#[tokio::test]
async fn both_ends_know_the_names_of_the_other() {
    let dir = tempfile::tempdir().unwrap();
    let ca = ca("one");
    let node = Tls::new(load(bundle(dir.path(), &[NODE_NAME, "N1"], &[&ca])));
    let ada = Tls::new(load(bundle(dir.path(), &["ada"], &[&ca])));
    assert!(node.credentials().unwrap().is_node() && !ada.credentials().unwrap().is_node());
    let (caller, accepted) = meet(&ada, &node).await;
    let (mut caller, mut accepted) = (caller.unwrap(), accepted.unwrap());
    assert_eq!(caller.other().names(), ["node.taskd", "n1"]);
    assert_eq!(accepted.other().names(), ["ada"]);
    assert_eq!(talk(&mut caller, &mut accepted).await.unwrap(), 8);

    let (caller, _) = meet(&node, &ada).await;
    let says = objection(&caller.unwrap_err()).unwrap();
    assert!(says.contains("not a node certificate"), "{says}");
}

#[tokio::test]
async fn certificates_of_another_ca_are_refused_at_both_ends() {
    let dir = tempfile::tempdir().unwrap();
    let (ours, theirs) = (ca("ours"), ca("theirs"));
    let node = Tls::new(load(bundle(dir.path(), &[NODE_NAME], &[&ours])));
    let stranger = Tls::new(load(bundle(dir.path(), &["x", NODE_NAME], &[&theirs])));
    let (caller, _) = meet(&stranger, &node).await;
    assert!(objection(&caller.unwrap_err()).unwrap().contains("not signed by a trusted CA"));

    // A client that trusts both CAs, but has a certificate from the wrong one, gets the error on its first read.
    let half = Tls::new(load(bundle(dir.path(), &["half"], &[&theirs, &ours])));
    let (caller, accepted) = meet(&half, &node).await;
    let mut byte = [0];
    let refused = timeout(SOON, caller.unwrap().read(&mut byte)).await.unwrap().unwrap_err();
    assert_eq!(
        objection(&refused).unwrap(),
        "rejected by the peer: the certificate is not signed by a trusted CA"
    );
    assert!(accepted.is_err());
}

#[tokio::test]
async fn open_connections_end_when_a_name_is_denied_or_a_ca_is_gone() {
    let dir = tempfile::tempdir().unwrap();
    let (old, new) = (ca("old"), ca("new"));
    let node = Tls::new(load(bundle(dir.path(), &[NODE_NAME, "n1"], &[&old])));
    let caller = Tls::new(load(bundle(dir.path(), &[NODE_NAME, "n2"], &[&old])));
    let (near, far) = meet(&caller, &node).await;
    let (mut near, mut far) = (near.unwrap(), far.unwrap());

    assert!(!node.set(Some(load(dir.path().join("node.taskd-n1-1.pem")))), "nothing has changed");
    assert!(node.set(Some(load(bundle(dir.path(), &[NODE_NAME, "n1"], &[&old, &new])))));
    assert_eq!(talk(&mut near, &mut far).await.unwrap(), 8, "a renewed certificate ends nothing");
    node.deny(BTreeSet::from(["n3".to_owned()]));
    assert_eq!(talk(&mut near, &mut far).await.unwrap(), 8, "somebody else is denied");
    node.deny(BTreeSet::from(["n2".to_owned()]));
    let denied = timeout(SOON, far.read_u8()).await.unwrap().unwrap_err();
    assert_eq!(denied.to_string(), "the certificate of n2 is denied");
    let (_, refused) = meet(&caller, &node).await;
    assert_eq!(refused.unwrap().rejection(), Some("the certificate of n2 is denied"));
    let (refused, _) = meet(&node, &{
        caller.deny(BTreeSet::new());
        caller.clone()
    })
    .await;
    assert!(objection(&refused.unwrap_err()).unwrap().contains("n2 is denied"), "nor is it called");

    node.deny(BTreeSet::new());
    let (near, far) = meet(&caller, &node).await;
    let (_near, mut far) = (near.unwrap(), far.unwrap());
    let waiting = async { timeout(SOON, far.read_u8()).await.unwrap().unwrap_err() };
    let replaced = async { node.set(Some(load(bundle(dir.path(), &[NODE_NAME, "n1"], &[&new])))) };
    let (gone, _) = tokio::join!(waiting, replaced);
    assert!(gone.to_string().contains("n2 is no longer accepted"), "{gone}");
}

#[test]
fn a_short_name_denies_what_is_below_a_domain_and_never_all_nodes() {
    let denied = BTreeSet::from(["n3".to_owned(), "node".to_owned(), "10".to_owned()]);
    for (names, expected) in [
        (["node.taskd", "n3"], Some("n3")),
        (["node.taskd", "n3.example.org"], Some("n3.example.org")),
        (["node.taskd", "10.node.taskd"], Some("10.node.taskd")),
        (["node.taskd", "n33"], None),
    ] {
        assert_eq!(Certificate::named(&names).denied_by(&denied), expected);
    }
    let n3 = Certificate::named(&["node.taskd", "n3.example.org"]);
    assert!(n3.is_of("n3") && !n3.is_of("node") && !n3.is_of("n3.example.org"));
}

#[test]
fn files_that_give_no_certificate_say_why() {
    let dir = tempfile::tempdir().unwrap();
    let (one, two) = (ca("one"), ca("two"));
    let good = std::fs::read_to_string(bundle(dir.path(), &[NODE_NAME], &[&one])).unwrap();
    let other = std::fs::read_to_string(bundle(dir.path(), &["x"], &[&two])).unwrap();
    let begin = "-----BEGIN CERTIFICATE-----";
    let parts = |text: &str| text.split(begin).map(str::to_owned).collect::<Vec<_>>();
    let (good_parts, other_parts) = (parts(&good), parts(&other));
    let join = |parts: &[&String]| parts.iter().map(|part| part.as_str()).collect::<Vec<_>>().join(begin);
    let path = dir.path().join("tried.pem");
    let tried = |bytes: &[u8]| {
        std::fs::write(&path, bytes).unwrap();
        Files::bundle(&path).load(NODE_NAME).map_err(|error| error.to_string())
    };
    for same in [good.replace('\n', "\r\n"), format!("\u{feff}{good}")] {
        assert!(tried(same.as_bytes()).is_ok());
    }
    for (text, says) in [
        (join(&[&good_parts[0], &good_parts[1]]), "no trusted CA certificate found"),
        (join(&[&other_parts[0], &good_parts[1], &good_parts[2]]), "the private key does not match"),
        (join(&[&good_parts[0], &good_parts[1], &other_parts[2]]), "add the issuing CA"),
        (good_parts[0].clone(), "expected a certificate"),
        (String::new(), "the file is empty"),
    ] {
        let error = tried(text.as_bytes()).unwrap_err();
        assert!(
            error.contains(says) && error.starts_with(path.to_str().unwrap()),
            "{error} should say {says}"
        );
    }
}

#[test]
fn what_may_not_be_used_so_is_refused_before_others_do() {
    let dir = tempfile::tempdir().unwrap();
    let ca = ca("one");
    let usages = |name: &str, usages: &[ExtendedKeyUsagePurpose]| {
        let key = KeyPair::generate().unwrap();
        let mut params = CertificateParams::new(vec![name.to_owned()]).unwrap();
        params.extended_key_usages = usages.to_vec();
        let own = params.signed_by(&key, &ca).unwrap();
        let path = dir.path().join("tried.pem");
        std::fs::write(&path, format!("{}{}{}", key.serialize_pem(), own.pem(), ca.pem())).unwrap();
        Files::bundle(path).load(NODE_NAME).map(drop).map_err(|error| error.to_string())
    };
    let (server, client) = (ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth);
    assert!(usages(NODE_NAME, &[server.clone(), client.clone()]).is_ok());
    assert!(usages("ada", std::slice::from_ref(&client)).is_ok());
    for (name, usage) in [(NODE_NAME, &server), (NODE_NAME, &client), ("ada", &server)] {
        let refused = usages(name, std::slice::from_ref(usage)).unwrap_err();
        assert!(refused.contains("a client needs clientAuth"), "{name} {usage:?}: {refused}");
    }
}

#[test]
fn only_a_ca_is_trusted_to_make_certificates() {
    let dir = tempfile::tempdir().unwrap();
    let ca = ca("one");
    let own = bundle(dir.path(), &[NODE_NAME], &[&ca]);
    let ada = bundle(dir.path(), &["ada"], &[&ca]);
    let files = |ca: &Path| Files { ca: Some(ca.to_owned()), ..Files::bundle(&own) };
    let with_others = files(&ada).load(NODE_NAME).unwrap();
    assert!(with_others == load(own.clone()), "ada's certificate is beside the CA, and not trusted like it");
    let text = std::fs::read_to_string(&ada).unwrap();
    let alone = text.rsplit_once("-----BEGIN").unwrap().0;
    std::fs::write(&ada, alone).unwrap();
    assert!(files(&ada).load(NODE_NAME).unwrap_err().to_string().contains("no trusted CA"));
}

#[tokio::test]
async fn nodes_use_the_cheap_key_exchange() {
    let dir = tempfile::tempdir().unwrap();
    let own = load(bundle(dir.path(), &[NODE_NAME, "n1"], &[&ca("one")]));
    let (near, far) = tokio::io::duplex(64 * 1024);
    let connected = tokio_rustls::TlsConnector::from(own.client).connect(own.name, near);
    let accepted = tokio_rustls::TlsAcceptor::from(own.server).accept(far);
    let (stream, _) = tokio::try_join!(connected, accepted).unwrap();
    let group = stream.get_ref().1.negotiated_key_exchange_group().unwrap();
    assert_eq!(group.name(), tokio_rustls::rustls::NamedGroup::X25519);
}
