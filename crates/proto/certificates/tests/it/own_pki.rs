//! Tests the OpenSSL commands in `docs/guides/tls.md`.

use crate::openssl::sh;
use crate::tls::connect;

const LINES: &str = include_str!("../../../../../docs/examples/own-pki.sh");

#[test]
fn a_pki_made_by_openssl_as_the_page_says_connects() {
    let Some(_) = harness::program_or_skip("openssl") else { return };
    let dir = tempfile::tempdir().unwrap();
    sh(dir.path(), LINES);
    let node = sh(dir.path(), "cat n1.key n1.crt ca.pem");
    let client = sh(dir.path(), "cat ada.pem");
    assert_eq!((connect(&client, &node), connect(&node, &node)), (Ok(()), Ok(())));
    assert!(connect(&node, &client).is_err(), "nobody takes a client for a node");
}

#[test]
fn the_page_has_the_same_lines() {
    let page = include_str!("../../../../../docs/guides/tls.md");
    // Check every code block that creates certificates, in any section.
    for block in page.split("```sh\n").skip(1).filter(|block| block.starts_with("# A CA")) {
        assert!(block.starts_with(LINES), "docs/guides/tls.md and docs/examples/own-pki.sh differ");
    }
}
