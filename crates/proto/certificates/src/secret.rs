//! The secret with which nodes authenticate to ZooKeeper. It is stored in their bundles, so that a node needs only one file.

use ring::rand::SystemRandom;

use crate::pem;

/// The label of the secret's PEM block.
const LABEL: &str = "TASKD COORDINATION CREDENTIALS";

/// Generates random credentials in ZooKeeper's `SCHEME:USER:PASSWORD` format. `None` if the random number generator fails.
pub(crate) fn draw() -> Option<String> {
    let random: [u8; 16] = ring::rand::generate(&SystemRandom::new()).ok()?.expose();
    let password = text::hex(&random);
    Some(format!("digest:taskd:{password}"))
}

/// Encodes the credentials as a PEM block.
pub(crate) fn block(credentials: &str) -> String {
    format!(
        "# ZooKeeper credentials, shared by all nodes (see coordination.auth_file)\n{}",
        pem::encode(LABEL, credentials.as_bytes())
    )
}

/// Returns the ZooKeeper credentials in a node's bundle, as `SCHEME:CREDENTIALS`. `None` if the file has none, as with client
/// bundles and bundles from an external CA.
pub fn read_credentials(file: &[u8]) -> Option<String> {
    let blocks = pem::blocks(file).ok()?;
    let found = blocks.into_iter().find(|block| block.label == LABEL)?;
    String::from_utf8(found.der).ok()
}
