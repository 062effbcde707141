//! The bearer tokens in the nodes' access rules, and their use.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::NodeId;

/// The time after its last use for which an expired secret counts as in use, in milliseconds.
const EXPIRED_USE_MS: u64 = 3_600_000;

/// The secrets of all tokens.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct TokenList {
    /// The secrets, sorted by token.
    pub secrets: Vec<TokenSecret>,
    /// The members whose use of the secrets is unknown, each with the reason.
    pub missing: BTreeMap<NodeId, String>,
}

/// A secret that authenticates a token. A token can have several.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct TokenSecret {
    /// The name of the token.
    pub token: String,
    /// The first 8 digits of the secret's `sha256`.
    pub id: String,
    /// The expiry time, in Unix milliseconds. Not set if the secret does not expire.
    pub expires_ms: Option<u64>,
    /// The time at which a client last presented the secret, even after its expiry, in Unix milliseconds. Not set if no client has
    /// presented it to a node since that node started.
    pub used_ms: Option<u64>,
}

/// Returns true if the secret's expiry affects a client: it has been used and is still valid, or a client keeps presenting it.
pub fn is_in_use(secret: &TokenSecret, now_ms: u64) -> bool {
    let is_valid = secret.expires_ms.is_none_or(|ms| now_ms < ms);
    secret.used_ms.is_some_and(|ms| is_valid || now_ms.saturating_sub(ms) < EXPIRED_USE_MS)
}
