//! Files that OpenSSL creates or that users paste are either parsed or rejected with their cause.

use std::path::Path;

use certificates::{BinaryForm, Bundle, Facts, ReadError, belongs_to, read, read_key};
use tempfile::TempDir;

use crate::openssl::sh;

/// Creates a CA and a node certificate signed by it. `key` holds the arguments for `openssl genpkey`.
fn pki(key: &str) -> TempDir {
    let dir = tempfile::tempdir().unwrap();
    let script = r"
        openssl genpkey $KEY -out ca.key
        openssl req -x509 -key ca.key -subj '/O=Example/CN=Example CA' -days 3650 -out ca.pem \
            -addext keyUsage=critical,keyCertSign
        openssl genpkey $KEY -out n1.key
        openssl req -new -key n1.key -subj /CN=n1 -out n1.csr
        printf 'subjectAltName=DNS:node.taskd,DNS:N1,IP:10.0.0.1\nextendedKeyUsage=serverAuth\n' >n1.ext
        openssl x509 -req -in n1.csr -CA ca.pem -CAkey ca.key -days 30 -extfile n1.ext -out n1.pem";
    sh(dir.path(), &script.replace("$KEY", key));
    dir
}

const P256: &str = "-algorithm EC -pkeyopt ec_paramgen_curve:P-256";

fn file(dir: &TempDir, name: &str) -> Vec<u8> {
    std::fs::read(dir.path().join(name)).unwrap()
}

fn error_of(dir: &TempDir, name: &str) -> ReadError {
    read(&file(dir, name)).unwrap_err()
}

#[test]
fn a_certificate_of_any_common_kind_says_what_it_is() {
    let Some(_) = harness::program_or_skip("openssl") else { return };
    let kinds = [
        P256,
        "-algorithm EC -pkeyopt ec_paramgen_curve:P-384",
        "-algorithm RSA -pkeyopt rsa_keygen_bits:2048",
        "-algorithm ED25519",
    ];
    for kind in kinds {
        let dir = pki(kind);
        let [ca, node] = ["ca.pem", "n1.pem"].map(|name| read(&file(&dir, name)).unwrap().remove(0));
        assert_eq!(
            (&*ca.subject, &*ca.issuer, ca.is_ca, ca.is_self_signed),
            ("Example CA", "Example CA", true, true)
        );
        assert_eq!(
            (&*node.subject, &*node.issuer, node.is_ca, node.is_self_signed),
            ("n1", "Example CA", false, false)
        );
        assert_eq!(node.names, ["node.taskd", "n1"]);
        assert_eq!((node.usages.server, node.usages.client), (true, false));
        // OpenSSL reads the clock separately for each end of the period.
        assert!((node.not_after_ms - node.not_before_ms).abs_diff(30 * 86_400_000) <= 5_000, "{kind}");
        assert!(node.is_signed_by(&ca) && !ca.is_signed_by(&node), "{kind}");
        let seconds =
            sh(dir.path(), "date -d \"$(openssl x509 -noout -enddate -in n1.pem | cut -d= -f2)\" +%s");
        assert_eq!(node.not_after_ms, seconds.trim().parse::<u64>().unwrap() * 1_000);
        let sum = sh(dir.path(), "openssl x509 -outform der -in n1.pem | sha256sum");
        assert!(sum.starts_with(&node.fingerprint), "{sum}");

        // Test PKCS#8 and the key type's traditional format, which Ed25519 lacks.
        let key = read_key(&file(&dir, "n1.key")).unwrap();
        assert!(belongs_to(&key, &node) && !belongs_to(&key, &ca), "{kind}");
        if kind != "-algorithm ED25519" {
            sh(
                dir.path(),
                "openssl pkey -traditional -in n1.key -out old.key; grep -q 'BEGIN .* PRIVATE' old.key",
            );
            assert!(belongs_to(&read_key(&file(&dir, "old.key")).unwrap(), &node), "{kind}");
        }
    }
}

#[test]
fn a_key_that_tls_cannot_use_is_rejected() {
    let Some(_) = harness::program_or_skip("openssl") else { return };
    let dir = tempfile::tempdir().unwrap();
    for kind in ["EC -pkeyopt ec_paramgen_curve:secp256k1", "RSA -pkeyopt rsa_keygen_bits:1024", "ED448"] {
        let key = sh(dir.path(), &format!("openssl genpkey -algorithm {kind}"));
        assert_eq!(read_key(key.as_bytes()).unwrap_err(), ReadError::KeyKind, "{kind}");
    }
}

#[test]
fn an_unsupported_key_encoding_is_rejected_with_a_working_conversion() {
    let Some(_) = harness::program_or_skip("openssl") else { return };
    let dir = pki(P256);
    let certificate = read(&file(&dir, "n1.pem")).unwrap().remove(0);
    for option in ["-param_enc explicit", "-conv_form compressed"] {
        sh(dir.path(), &format!("openssl ec {option} -in n1.key -out FILE"));
        let error = read_key(&file(&dir, "FILE")).unwrap_err();
        assert_eq!(error, ReadError::KeyEncoding, "{option}");
        sh(dir.path(), error.to_string().split_once("with: ").unwrap().1);
        assert!(belongs_to(&read_key(&file(&dir, "KEY.pem")).unwrap(), &certificate), "{option}");
    }
}

#[test]
fn a_key_without_its_public_half_matches_only_its_own_certificate() {
    let Some(_) = harness::program_or_skip("openssl") else { return };
    let dir = pki(P256);
    let key = sh(dir.path(), "openssl ec -no_public -in n1.key | openssl pkcs8 -topk8 -nocrypt");
    let key = read_key(key.as_bytes()).unwrap();
    let matches = ["n1.pem", "ca.pem"].map(|name| belongs_to(&key, &read(&file(&dir, name)).unwrap()[0]));
    assert_eq!(matches, [true, false]);
}

#[test]
fn a_bundle_is_sorted_whatever_its_order() {
    let Some(_) = harness::program_or_skip("openssl") else { return };
    let dir = pki(P256);
    for order in ["ca.pem n1.pem n1.key", "n1.key n1.pem ca.pem", "n1.pem ca.pem n1.key"] {
        sh(dir.path(), &format!("cat {order} >all.pem"));
        let bundle = Bundle::read(&file(&dir, "all.pem")).unwrap();
        assert_eq!(bundle.own().unwrap().subject, "n1");
        assert_eq!(
            (bundle.chain.len(), &*bundle.trusted[0].subject, bundle.trusted.len()),
            (1, "Example CA", 1)
        );
    }
    sh(dir.path(), "cat ca.pem n1.key >wrong.pem");
    assert_eq!(Bundle::read(&file(&dir, "wrong.pem")).unwrap_err(), ReadError::Mismatch);
}

#[test]
fn other_files_are_refused_with_their_kind_and_the_way_to_convert_them() {
    let Some(_) = harness::program_or_skip("openssl") else { return };
    let dir = pki(P256);
    sh(
        dir.path(),
        r"
        openssl x509 -in n1.pem -outform der -out n1.der
        openssl pkey -in n1.key -outform der -out key.der
        openssl pkcs12 -export -in n1.pem -inkey n1.key -passout pass: -out n1.p12
        openssl crl2pkcs7 -nocrl -certfile n1.pem -out n1.p7
        openssl crl2pkcs7 -nocrl -certfile n1.pem -outform der -out n1.p7b
        openssl pkey -in n1.key -aes256 -passout pass:secret -out locked.key
        openssl ec -in n1.key -aes256 -passout pass:secret -out locked-old.key
        : >empty.pem
        echo 'cert = 1' >taskd.toml
        head -c 300 n1.pem >cut.pem
        sed '3s/^..../!!!!/' n1.pem >damaged.pem
        sed 's/-----/----/' n1.pem >hyphens.pem
        sed 's/-----/\xe2\x80\x94/g' n1.pem >word.pem
        gzip -k n1.pem",
    );
    let rows = [
        ("n1.der", BinaryForm::Certificate.into()),
        ("key.der", BinaryForm::Key.into()),
        ("n1.p12", BinaryForm::Pkcs12.into()),
        ("n1.p7b", BinaryForm::Pkcs7.into()),
        ("n1.p7", ReadError::NoCertificate { found: "PKCS7".into() }),
        ("n1.key", ReadError::NoCertificate { found: "PRIVATE KEY".into() }),
        ("n1.csr", ReadError::NoCertificate { found: "CERTIFICATE REQUEST".into() }),
        ("empty.pem", ReadError::Empty),
        ("taskd.toml", ReadError::NoBlock),
        ("cut.pem", ReadError::Cut { line: 1, label: "CERTIFICATE".into() }),
        ("damaged.pem", ReadError::Damaged { line: 1, label: "CERTIFICATE".into() }),
        ("hyphens.pem", ReadError::Hyphens { line: 1, label: "CERTIFICATE".into() }),
        ("word.pem", ReadError::Hyphens { line: 1, label: "CERTIFICATE".into() }),
    ];
    for (name, expected) in rows {
        assert_eq!(error_of(&dir, name), expected, "{name}");
    }
    assert!(matches!(error_of(&dir, "n1.pem.gz"), ReadError::NotText(_)));
    for locked in ["locked.key", "locked-old.key"] {
        assert_eq!(read_key(&file(&dir, locked)).unwrap_err(), ReadError::Encrypted, "{locked}");
    }
    assert_eq!(
        read_key(&file(&dir, "n1.pem")).unwrap_err(),
        ReadError::NoKey { found: "CERTIFICATE".into() }
    );

    // The conversion commands in the error messages work.
    for name in ["n1.der", "n1.p12", "n1.p7b", "n1.p7"] {
        let said = error_of(&dir, name).to_string();
        let (_, command) = said.split_once("convert it with: ").unwrap();
        let command = command.replace("<FILE", &format!("<{name}")).replace("pkcs12", "pkcs12 -passin pass:");
        sh(dir.path(), &command);
        let made = dir.path().join(command.split_once(">").unwrap().1);
        assert_eq!(facts(&made)[0].subject, "n1", "{said}");
    }
}

fn facts(path: &Path) -> Vec<Facts> {
    read(&std::fs::read(path).unwrap()).unwrap()
}

#[test]
fn what_editors_shells_and_mail_do_to_a_file_changes_nothing() {
    let Some(_) = harness::program_or_skip("openssl") else { return };
    let dir = pki(P256);
    sh(dir.path(), "cat n1.key n1.pem ca.pem >all.pem");
    let text = String::from_utf8(file(&dir, "all.pem")).unwrap();
    let expected = read(text.as_bytes()).unwrap();
    let utf16: Vec<u8> = format!("\u{feff}{text}").encode_utf16().flat_map(u16::to_le_bytes).collect();
    let rows = [
        ("CRLF", text.replace('\n', "\r\n").into_bytes()),
        ("CR", text.replace('\n', "\r").into_bytes()),
        ("byte order mark", format!("\u{feff}{text}").into_bytes()),
        ("UTF-16", utf16),
        ("indented", text.lines().map(|line| format!("    {line}  \n")).collect::<String>().into_bytes()),
        ("one line, by an unquoted variable", text.replace('\n', " ").into_bytes()),
        ("JSON", text.replace('\n', "\\n").into_bytes()),
        ("blank lines", text.replace('\n', "\n\n").into_bytes()),
        ("with a comment in Latin-1", [b"# f\xfcr n1\n", text.as_bytes()].concat()),
        (
            "with what `openssl x509 -text` prints",
            sh(dir.path(), "cat n1.key; openssl x509 -text -in n1.pem; cat ca.pem").into_bytes(),
        ),
    ];
    for (what, changed) in rows {
        assert_eq!(read(&changed).as_ref(), Ok(&expected), "{what}");
        assert!(Bundle::read(&changed).is_ok(), "{what}");
    }
}
