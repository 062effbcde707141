//! Checks that rustls and OpenSSL accept issued certificates, including during a CA renewal.

use certificates::{Authority, Bundle, MakeError, Participant};
use clock::{BootClock, Clock as _};
use rustls::{CertificateError, Error};

use crate::openssl::sh;
use crate::tls::connect;

const DAY_MS: u64 = 86_400_000;

fn now() -> u64 {
    BootClock.wall().0
}

fn node(ca: &Authority, id: &str) -> String {
    ca.issue(&Participant::Node(id.parse().unwrap()), 365, now()).unwrap().bundle
}

fn client(ca: &Authority, name: &str) -> String {
    ca.issue(&Participant::Client(name.parse().unwrap()), 365, now()).unwrap().bundle
}

/// Returns the CA after a round trip through its PEM file.
fn stored(ca: &Authority) -> Authority {
    Authority::read(ca.to_pem().as_bytes()).unwrap()
}

#[test]
fn nodes_and_clients_connect_to_nodes_and_nobody_to_a_client() {
    let ca = stored(&Authority::new(now()).unwrap());
    let (n1, n2, ada) = (node(&ca, "n1"), node(&ca, "10"), client(&ca, "ada"));
    for (caller, called) in [(&n1, &n2), (&n2, &n1), (&ada, &n1)] {
        assert_eq!(connect(caller, called), Ok(()));
    }
    assert!(matches!(connect(&n1, &ada), Err(Error::InvalidCertificate(_))));
    // A node of another cluster, with an equally valid CA.
    let stranger = node(&Authority::new(now()).unwrap(), "n1");
    assert!(connect(&stranger, &n1).is_err() && connect(&n1, &stranger).is_err());
}

#[test]
fn a_renewal_of_the_ca_parts_nobody_until_the_former_one_is_retired_everywhere() {
    let first = stored(&Authority::new(now()).unwrap());
    let between = stored(&first.renewed(now()).unwrap());
    let second = stored(&stored(&between).retired());
    assert_eq!(between.former().map(|ca| &ca.subject), Some(&first.certificate().subject));
    assert!(second.former().is_none() && second.certificate() == between.certificate());

    let rounds = [&first, &between, &second].map(|ca| [node(ca, "n1"), client(ca, "ada")]);
    for (from, callers) in rounds.iter().enumerate() {
        for (to, [called, _]) in rounds.iter().enumerate() {
            for caller in callers {
                // Only bundles from before the renewal and from after the retirement are incompatible.
                let expected = from.abs_diff(to) < 2;
                assert_eq!(connect(caller, called).is_ok(), expected, "from round {from} to {to}");
            }
        }
    }
    let [[old, _], _, [new, _]] = &rounds;
    assert_eq!(connect(new, old), Err(Error::InvalidCertificate(CertificateError::UnknownIssuer)));
    assert_eq!(connect(old, new), Err(Error::InvalidCertificate(CertificateError::UnknownIssuer)));
}

#[test]
fn a_bundle_is_out_of_date_when_the_ca_has_changed() {
    let first = Authority::new(now()).unwrap();
    let between = first.renewed(now()).unwrap();
    let bundles = [&first, &between].map(|ca| Bundle::read(node(ca, "n1").as_bytes()).unwrap());
    assert_eq!(bundles.each_ref().map(|bundle| first.is_up_to_date(bundle)), [true, false]);
    assert_eq!(bundles.each_ref().map(|bundle| between.is_up_to_date(bundle)), [false, true]);
    let second = between.retired();
    assert_eq!(bundles.each_ref().map(|bundle| second.is_up_to_date(bundle)), [false, false]);
}

#[test]
fn nothing_outlives_the_ca() {
    let now = now();
    let ca = Authority::new(now - 3_640 * DAY_MS).unwrap();
    let to = Participant::Node("n1".parse().unwrap());
    let issued = ca.issue(&to, 365, now).unwrap();
    assert_eq!(issued.facts.not_after_ms, ca.certificate().not_after_ms);
    assert_eq!(issued.facts.not_before_ms, (now / 1_000 - 3_600) * 1_000);
    assert!(matches!(ca.issue(&to, 365, now + 11 * DAY_MS), Err(MakeError::Ended(_))));
    // The CA can still be renewed, and the cross-signed certificate expires with it.
    let next = ca.renewed(now).unwrap();
    let bundle = Bundle::read(node(&next, "n1").as_bytes()).unwrap();
    assert_eq!(bundle.chain[1].not_after_ms, ca.certificate().not_after_ms);
}

#[test]
fn openssl_accepts_and_names_everything() {
    let Some(_) = harness::program_or_skip("openssl") else { return };
    let first = Authority::new(now()).unwrap();
    let between = first.renewed(now()).unwrap();
    let dir = tempfile::tempdir().unwrap();
    for (name, file) in [
        ("n1.pem", node(&between, "n1")),
        ("ada.pem", client(&between, "ada")),
        ("first.pem", first.to_pem()),
        ("second.pem", stored(&between).retired().to_pem()),
    ] {
        std::fs::write(dir.path().join(name), file).unwrap();
    }
    let printed = sh(
        dir.path(),
        r"
        for ca in first second; do
            for purpose in sslserver sslclient; do
                openssl verify -x509_strict -purpose $purpose -CAfile $ca.pem -untrusted n1.pem n1.pem
            done
            openssl verify -x509_strict -purpose sslclient -CAfile $ca.pem -untrusted ada.pem ada.pem
            ! openssl verify -purpose sslserver -CAfile $ca.pem -untrusted ada.pem ada.pem 2>&1
        done
        openssl x509 -noout -text -in n1.pem
        openssl pkey -noout -check -in n1.pem
        openssl pkey -pubout -in n1.pem | cmp - <(openssl x509 -noout -pubkey -in n1.pem)",
    );
    for part in [
        "Subject: CN = n1",
        "prime256v1",
        "CA:FALSE",
        "DNS:node.taskd, DNS:n1",
        "TLS Web Server Authentication, TLS Web Client Authentication",
        "Digital Signature",
    ] {
        assert!(printed.contains(part), "{part} is missing:\n{printed}");
    }
    assert_eq!(printed.matches(".pem: OK").count(), 6, "{printed}");
}

/// Creates a CA with OpenSSL. `key` is a command that prints its key.
fn foreign(key: &str, subject: &str) -> Authority {
    let dir = tempfile::tempdir().unwrap();
    let file = sh(dir.path(), &format!("{key} | tee key; openssl req -x509 -key key -subj {subject}"));
    Authority::read(file.as_bytes()).unwrap()
}

#[test]
fn a_ca_from_another_tool_signs_whatever_the_encoding_of_its_key() {
    let Some(_) = harness::program_or_skip("openssl") else { return };
    for key in [
        "openssl ecparam -name prime256v1 -genkey",
        "openssl ecparam -name secp384r1 -genkey | openssl ec -no_public | openssl pkcs8 -topk8 -nocrypt",
        "openssl genrsa -traditional 2048",
    ] {
        let n1 = node(&stored(&foreign(key, "/O=Example/CN=CA")), "n1");
        assert_eq!(connect(&n1, &n1), Ok(()), "{key}");
    }
}

#[test]
fn a_ca_whose_name_cannot_be_reproduced_issues_nothing() {
    let Some(_) = harness::program_or_skip("openssl") else { return };
    let ca = foreign("openssl ecparam -name prime256v1 -genkey", "/DC=org/DC=example/CN=CA");
    let issued = ca.issue(&Participant::Node("n1".parse().unwrap()), 365, now());
    assert_eq!(issued.unwrap_err(), MakeError::IssuerName);
}
