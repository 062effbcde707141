use std::sync::Arc;

use proto::notify::Event;
use rcgen::{BasicConstraints, CertificateParams, IsCa, KeyPair, date_time_ymd};
use tokio_rustls::TlsAcceptor;
use tokio_rustls::rustls::pki_types::PrivatePkcs8KeyDer;
use tokio_rustls::rustls::sign::{CertifiedKey, SingleCertAndKey};
use tokio_rustls::rustls::{ServerConfig, crypto};

use super::*;
use crate::config::tests::{MAIL, target};
use crate::message::tests::notice;

#[derive(Clone, Copy, Debug, PartialEq)]
enum Defect {
    None,
    Expired,
    OtherHost,
    Untrusted,
    OtherKey,
}

/// Writes `alerts.pem` as `openssl req -x509` would, and returns a server with that certificate.
#[expect(deprecated, reason = "ring is the only provider in the build")]
fn self_signed(fixture: &Fixture, defect: Defect) -> TlsAcceptor {
    let host = if defect == Defect::OtherHost { "127.0.0.2" } else { "127.0.0.1" };
    let mut params = CertificateParams::new([host.to_owned()]).unwrap();
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    if defect == Defect::Expired {
        params.not_after = date_time_ymd(2001, 1, 1);
    }
    let keys = [(); 2].map(|()| KeyPair::generate().unwrap());
    let certificates = keys.each_ref().map(|key| params.self_signed(key).unwrap());
    let trusted = &certificates[usize::from(defect == Defect::Untrusted)];
    std::fs::write(fixture.dir.path().join("alerts.pem"), trusted.pem()).unwrap();
    let provider = Arc::new(crypto::ring::default_provider());
    let key = PrivatePkcs8KeyDer::from(keys[usize::from(defect == Defect::OtherKey)].serialize_der());
    let key = provider.key_provider.load_private_key(key.into()).unwrap();
    let resolver = SingleCertAndKey::from(CertifiedKey::new(vec![certificates[0].der().clone()], key));
    let builder =
        ServerConfig::builder_with_provider(provider).with_safe_default_protocol_versions().unwrap();
    Arc::new(builder.with_no_client_auth().with_cert_resolver(Arc::new(resolver))).into()
}

#[tokio::test]
async fn a_self_signed_certificate_is_verified_before_anything_is_sent() {
    let (fixture, notices) = (Fixture::new().await, [notice(1, Event::Failed)]);
    let (address, ca) = (&fixture.address, fixture.dir.path().join("alerts.pem"));
    let webhook = target(&format!("webhook = 'https://{address}'\nca = {ca:?}"));
    let mail = target(&format!("{MAIL}smtp = 'smtp://{address}'\nstarttls = true\nca = {ca:?}"));
    for (defect, expected) in [
        (Defect::None, "Ok("),
        (Defect::Expired, "expired at 2001"),
        (Defect::OtherHost, "subjectAltName"),
        (Defect::Untrusted, "set ca to"),
        (Defect::OtherKey, "Err("),
    ] {
        let acceptor = self_signed(&fixture, defect);
        let https = async |tcp: TcpStream| {
            Some(respond(&mut acceptor.accept(tcp).await.ok()?, "", |_| 200).await.head)
        };
        let smtp = async |mut tcp: TcpStream| {
            write(&mut tcp, "220 a\r\n250-mock\r\n250 STARTTLS\r\n220 b\r\n").await;
            read_until(&mut tcp, "STARTTLS\r\n").await?;
            let mut stream = acceptor.accept(tcp).await.ok()?;
            read_until(&mut stream, "\r\n").await?;
            write(&mut stream, "250 mock\r\n250 a\r\n250 b\r\n250 c\r\n354 d\r\n250 e\r\n221 f\r\n").await;
            let first = read_until(&mut stream, "\r\n").await;
            read_until(&mut stream, "QUIT\r\n").await;
            first
        };
        for (result, received) in
            [fixture.deliver(&webhook, &notices, https).await, fixture.deliver(&mail, &notices, smtp).await]
        {
            assert!(format!("{result:?}").contains(expected), "{defect:?}: {result:?}");
            assert_eq!(received.is_some(), defect == Defect::None, "{defect:?}: {received:?}");
        }
    }
}

#[tokio::test]
async fn the_proxy_and_the_receiver_get_only_their_own_credentials() {
    let fixture = Fixture::new().await;
    let acceptor = self_signed(&fixture, Defect::None);
    for scheme in ["http://", "https://"] {
        let server = async |tcp: TcpStream| {
            let mut stream: Box<dyn Stream> = Box::new(tcp);
            if scheme == "https://" {
                stream = Box::new(acceptor.accept(stream).await.unwrap());
            }
            let outer = respond(&mut stream, "", |_| 200).await;
            (outer, respond(&mut acceptor.accept(stream).await.unwrap(), "", |_| 200).await)
        };
        let target = target(&fixture.recipe("internal").replace("http://", scheme));
        let (result, (outer, inner)) = fixture.deliver(&target, &[notice(1, Event::Failed)], server).await;
        assert_eq!(result.unwrap(), "HTTP 200 OK");
        assert!(outer.head.starts_with(&format!("CONNECT {} ", fixture.address)), "{outer:?}");
        assert!(inner.head.starts_with("POST /taskd "), "{inner:?}");
        let names = ["proxy-authorization", "authorization", "x-api-key", "x-team"];
        assert_eq!(
            names.map(|name| outer.header(name)),
            [Some("Basic ZWdyZXNzOmxldG1lb3V0"), None, None, None]
        );
        let expected = [None, Some("Basic dGFza2Q6b3BlbnNlc2FtZQ=="), Some("Key swordfish"), Some("storage")];
        assert_eq!(names.map(|name| inner.header(name)), expected);
    }
}

#[tokio::test]
async fn errors_omit_the_secrets_that_a_proxy_or_receiver_repeats() {
    let (fixture, notices) = (Fixture::new().await, [notice(1, Event::Failed)]);
    let keys = fixture.recipe("internal") + r#"body = '["{secret.ntfy-topic}"]'"#;
    let denying = async |mut tcp: TcpStream| respond(&mut tcp, "letmeout", |_| 407).await;
    let error = fixture.deliver(&target(&keys), &notices, denying).await.0.unwrap_err();
    let status = "HTTP 407 Proxy Authentication Required; check proxy_user and proxy_password";
    assert_eq!(error, format!("proxy {}: {status}", fixture.address));

    let plain = target(&keys.replace("https://", "http://"));
    for echo in ["opensesame", "bad_swordfish", "letmeout", "hidden_topic"] {
        let server = async |mut tcp: TcpStream| respond(&mut tcp, echo, |_| 403).await;
        let (result, request) = fixture.deliver(&plain, &notices, server).await;
        assert_eq!(result.unwrap_err(), "HTTP 403 Forbidden");
        assert!(request.head.starts_with(&format!("POST http://{}/taskd ", fixture.address)), "{request:?}");
        assert!(request.header("proxy-authorization").is_some());
    }
}
