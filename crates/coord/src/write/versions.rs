//! Data versions across their overflow.
//!
//! A version wraps from `i32::MAX` to `i32::MIN` and eventually reaches -1. As an expected version, -1 matches any version, so a
//! compare-and-set could overwrite a concurrent change. Conditional writes therefore skip it.

use super::Op;

/// The version that precedes the wildcard.
const BEFORE_WILDCARD: i32 = -2;

/// Returns the version of a node after an [`Op::Set`] that expected `version`.
///
/// A server that skips the wildcard itself (ZOOKEEPER-4743) goes from -2 to 1 instead. A check of the returned version then fails,
/// as it does after a concurrent change.
pub const fn next_version(version: i32) -> i32 {
    if version == BEFORE_WILDCARD { 0 } else { version.wrapping_add(1) }
}

/// Returns the operation that has to follow `op` in its transaction to skip the wildcard, if any.
pub(super) fn skip_wildcard(op: &Op) -> Option<Op> {
    let Op::Set { path, data, version: Some(BEFORE_WILDCARD) } = op else { return None };
    Some(Op::Set { path: path.clone(), data: data.clone(), version: None })
}
