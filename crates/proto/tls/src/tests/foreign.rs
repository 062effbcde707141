//! Certificates from other CAs: a bundle that loads completes a handshake, and any other is rejected with its cause.

use std::process::Command;

use super::*;

/// `new NAME ARGS…` creates a key and a certificate. `node ISSUER ARGS…` creates those of n1.
const FUNCTIONS: &str = r#"
    CURVE=P-256 NAMES=DNS:node.taskd,DNS:n1 IS_CA=FALSE
    new() {
        openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:$CURVE -noenc -subj /CN=$1 -keyout $1.key -out $1.pem \
            -days 365 "${@:2}"
    }
    by() { echo -CA $1.pem -CAkey $1.key; }
    node() { new n1 $(by $1) -addext basicConstraints=CA:$IS_CA -addext subjectAltName=$NAMES "${@:2}"; }
"#;

/// Runs `script`, and returns a bundle with the key of n1 and all certificates that it has created.
fn created(script: &str) -> (tempfile::TempDir, PathBuf) {
    let dir = tempfile::tempdir().unwrap();
    let script = format!("{FUNCTIONS}{script}\ncat n1.key *.pem >bundle");
    let output = Command::new("bash").args(["-euc", &script]).current_dir(&dir).output().unwrap();
    assert!(output.status.success(), "{script}\n{}", String::from_utf8_lossy(&output.stderr));
    let path = dir.path().join("bundle");
    (dir, path)
}

#[tokio::test]
async fn a_bundle_that_loads_completes_a_handshake() {
    let Some(_) = harness::program_or_skip("openssl") else { return };
    for script in [
        "CURVE=P-384; new ca; node ca -sha384",
        // Vault repeats the issuing CA.
        "new ca; new mid $(by ca); node mid; cp mid.pem again.pem",
        // Java omits the public key.
        "new ca; node ca; openssl ec -no_public -in n1.key | openssl pkcs8 -topk8 -nocrypt -out k; mv k n1.key",
        "CURVE=P-384; new ca; node ca; openssl ec -no_public -in n1.key -out k; mv k n1.key",
    ] {
        let (_dir, path) = created(script);
        let tls = Tls::new(load(path));
        let (near, far) = meet(&tls, &tls).await;
        assert_eq!(talk(&mut near.unwrap(), &mut far.unwrap()).await.unwrap(), 8, "{script}");
    }
}

#[test]
fn a_bundle_that_peers_would_reject_does_not_load() {
    let Some(_) = harness::program_or_skip("openssl") else { return };
    for (script, expected) in [
        ("CURVE=P-384; new ca; node ca -sha512", "unsupported signature algorithm"),
        ("CURVE=P-521 new ca; node ca", "unsupported signature algorithm"),
        ("new ca; node ca -sha1", "unsupported signature algorithm"),
        ("new ca; IS_CA=TRUE node ca", "basicConstraints=CA:FALSE"),
        ("new ca; new mid $(by ca) -addext basicConstraints=CA:FALSE; node mid", "is not a CA"),
        ("new ca; new mid $(by ca) -addext extendedKeyUsage=clientAuth; node mid", "extended key usage"),
        ("new ca; new mid $(by ca); node mid; rm mid.pem", "any intermediate certificates"),
        ("new ca -addext 'nameConstraints=permitted;DNS:example.org'; node ca", "name constraints"),
        ("new ca; node ca -addext 1.2.3.4=critical,ASN1:NULL", "critical extension"),
        (
            "new ca; new a $(by ca) -addext basicConstraints=CA:TRUE,pathlen:0; new b $(by a); node b",
            "more intermediate CAs",
        ),
        (
            "new ca; node ca; openssl req -new -key n1.key -subj /CN=n1 | openssl x509 -req $(by ca) -out n1.pem",
            "X.509 version 1",
        ),
    ] {
        let (_dir, path) = created(script);
        // OpenSSL 3.2 and later cannot create a version 1 certificate this way.
        let Err(error) = Files::bundle(path).load(NODE_NAME) else {
            assert!(expected.contains("version 1"), "{script} loads");
            continue;
        };
        assert!(error.what.contains(expected), "{script}: {error}");
    }
}

#[test]
fn expiry_is_that_of_the_path_that_lasts_longest() {
    let Some(_) = harness::program_or_skip("openssl") else { return };
    let reissued = "openssl req -x509 -key mid.key -subj /CN=mid $(by ca) -days 50 -out reissued.pem";
    for (script, days) in [
        ("new ca; new mid $(by ca); node mid -days 9".to_owned(), 9),
        ("new ca; new mid $(by ca) -days 2; node mid".to_owned(), 2),
        ("new ca -days 3; new mid $(by ca); node mid".to_owned(), 3),
        ("new ca; new other -days 1; new unrelated $(by ca) -days 1; node ca".to_owned(), 365),
        (format!("new ca; new mid $(by ca) -days 2; node mid; {reissued}"), 50),
    ] {
        let (_dir, path) = created(&script);
        let expires_ms = load(path.clone()).own().expires_ms();
        let left = Duration::from_millis(expires_ms) - std::time::UNIX_EPOCH.elapsed().unwrap();
        assert_eq!(left.as_secs().div_ceil(86_400), days, "{script}");
        assert_eq!(Site::load(&path, None).unwrap().expires_ms(), expires_ms, "{script}");
    }
}

#[test]
fn expiry_does_not_hide_another_fault() {
    let dir = tempfile::tempdir().unwrap();
    let (ours, theirs) = (ca("ours"), ca("theirs"));
    let key = KeyPair::generate().unwrap();
    let mut params = CertificateParams::new(vec![NODE_NAME.to_owned()]).unwrap();
    params.not_after = rcgen::date_time_ymd(2001, 2, 3);
    let own = params.signed_by(&key, &ours).unwrap();
    let trusting = |ca: &Ca| {
        let path = dir.path().join("bundle");
        std::fs::write(&path, format!("{}{}{}", key.serialize_pem(), own.pem(), ca.pem())).unwrap();
        Files::bundle(path).load(NODE_NAME)
    };
    let expired = trusting(&ours).unwrap().check_dates().unwrap_err().to_string();
    assert_eq!(expired, "the certificate chain expired at 2001-02-03 00:00:00 UTC");
    assert!(trusting(&theirs).unwrap_err().what.contains("not signed by a trusted CA"));
}

#[test]
fn a_renewed_intermediate_changes_the_https_certificate() {
    let Some(_) = harness::program_or_skip("openssl") else { return };
    let (dir, path) = created(
        "new ca; new mid $(by ca) -days 2; node mid
         openssl req -x509 -key mid.key -subj /CN=mid $(by ca) -days 50 | cat n1.key n1.pem - ca.pem >renewed",
    );
    assert_ne!(Site::load(&path, None).unwrap(), Site::load(&dir.path().join("renewed"), None).unwrap());
}
