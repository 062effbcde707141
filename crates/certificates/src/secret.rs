//! The secret with which nodes prove themselves to ZooKeeper. It travels in their bundles, so that one file is all that a node needs.

use ring::rand::SystemRandom;

use crate::pem;

/// Label of its block.
const LABEL: &str = "TASKD COORDINATION CREDENTIALS";

/// Draws credentials that nobody can guess: `SCHEME:USER:PASSWORD`, as ZooKeeper has them. `None` if the system has no random numbers.
pub(crate) fn draw() -> Option<String> {
    let random: [u8; 16] = ring::rand::generate(&SystemRandom::new()).ok()?.expose();
    let password = text::hex(&random);
    Some(format!("digest:taskd:{password}"))
}

/// Returns the block with the credentials.
pub(crate) fn block(credentials: &str) -> String {
    format!(
        "# ZooKeeper credentials, shared by all nodes (see coordination.auth_file)\n{}",
        pem::encode(LABEL, credentials.as_bytes())
    )
}

/// Returns the credentials for ZooKeeper in a node's bundle, `SCHEME:CREDENTIALS`. `None` if the file has none: those of clients do
/// not, nor those that somebody else's CA made.
pub fn read_credentials(file: &[u8]) -> Option<String> {
    let blocks = pem::blocks(file).ok()?;
    let found = blocks.into_iter().find(|block| block.label == LABEL)?;
    String::from_utf8(found.der).ok()
}
