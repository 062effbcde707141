//! Bearer tokens: secrets that authenticate a caller. The rules store only their hashes.

use std::fmt;

use jiff::civil::{Date, DateTime};
use jiff::tz::TimeZone;
use jiff::{Timestamp, ToSpan as _};
use sha2::{Digest, Sha256};
use text::hex;

/// The prefix of every token, which makes tokens recognizable to users and secret scanners.
const PREFIX: &str = "taskd_";

/// A bearer token's entry in the access rules.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Token {
    sha256: String,
    /// The expiry time, and its original text in the file.
    expires: Option<(Timestamp, String)>,
}

/// The reason why a bearer token is rejected.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BadToken {
    /// No token of the rules has this secret.
    #[error("unknown token; check that access.file on every node contains its [token.NAME] table")]
    Unknown,
    /// The token has expired.
    #[error("token {name} has expired ({expired}); create a new one with taskd token new {name}")]
    Expired {
        /// The token's name.
        name: String,
        /// The expiry date, as written in the file.
        expired: String,
    },
}

impl Token {
    /// Validates the values from the file.
    ///
    /// # Errors
    /// `sha256` is not a hash, or `expires` is not a date.
    pub(crate) fn new(sha256: String, expires: Option<String>) -> Result<Self, String> {
        if sha256.len() != 64 || !sha256.bytes().all(|byte| byte.is_ascii_hexdigit()) {
            return Err("invalid sha256: expected 64 hexadecimal digits".to_owned());
        }
        let end = |text: String| {
            let end = end_of(text.trim()).ok_or_else(|| {
                format!("invalid expires value {text:?}: expected a date, such as 2027-03-01")
            })?;
            Ok::<_, String>((end, text))
        };
        Ok(Self { sha256, expires: expires.map(end).transpose()? })
    }

    /// Returns true if `sha256` is the hash of this token's secret. The comparison need not take constant time, because a
    /// hash does not help to find the secret.
    pub(crate) fn has_hash(&self, sha256: &str) -> bool {
        sha256 == self.sha256
    }

    pub(crate) fn check(&self, name: &str, now_ms: u64) -> Result<(), BadToken> {
        let now = i64::try_from(now_ms).unwrap_or(i64::MAX);
        match &self.expires {
            Some((end, text)) if end.as_millisecond() <= now => {
                Err(BadToken::Expired { name: name.to_owned(), expired: text.clone() })
            }
            _ => Ok(()),
        }
    }
}

/// Writes the token's values, for the fingerprint of the rules.
impl fmt::Display for Token {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let expires = self.expires.as_ref().map(|(_, text)| text);
        write!(f, "{} {expires:?}", self.sha256)
    }
}

/// Parses an expiry time. A date without a time means the end of that day. The time zone is UTC unless the text has an offset.
fn end_of(text: &str) -> Option<Timestamp> {
    if let Ok(time) = text.parse::<Timestamp>() {
        return Some(time);
    }
    let at = match text.parse::<Date>() {
        Ok(day) if text.len() <= "2027-03-01".len() => day.checked_add(1.day()).ok()?.at(0, 0, 0, 0),
        _ => text.parse::<DateTime>().ok()?,
    };
    TimeZone::UTC.to_timestamp(at).ok()
}

/// Creates a token from 32 random bytes. Returns its secret, and the hash for the access rules.
pub fn new_token(random: [u8; 32]) -> (String, String) {
    let secret = format!("{PREFIX}{}", hex(&random));
    let sha256 = hash(&secret);
    (secret, sha256)
}

pub(crate) fn hash(secret: &str) -> String {
    hex(&Sha256::digest(secret))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Caller, Role, Rules};

    const MARCH_2: u64 = 1_803_945_600_000;

    #[test]
    fn a_token_is_good_until_its_last_day_is_over() {
        let (secret, sha256) = new_token([7; 32]);
        let file = |expires: &str| {
            let text =
                format!("operator = ['user:root', 'token:ci']\n[token.ci]\nsha256 = '{sha256}'\n{expires}");
            Rules::parse(&text).unwrap()
        };
        let rules = file("expires = 2027-03-01");
        let caller = rules.bearer(&secret, MARCH_2 - 1).unwrap();
        assert_eq!((&caller, rules.role(&caller)), (&Caller::Token("ci".to_owned()), Role::Operator));
        let error = rules.bearer(&secret, MARCH_2).unwrap_err().to_string();
        assert!(error.contains("taskd token new ci") && error.contains("2027-03-01"), "{error}");
        assert_eq!(rules.bearer(&secret.to_uppercase(), 0), Err(BadToken::Unknown));
        assert_eq!(rules.bearer("", 0), Err(BadToken::Unknown));
        for (expires, end) in [
            ("expires = '2027-03-01T12:00:00Z'", MARCH_2 - 12 * 3_600_000),
            ("expires = 2027-03-01T12:00:00", MARCH_2 - 12 * 3_600_000),
            ("expires = '2027-03-01 13:00:00+01:00'", MARCH_2 - 12 * 3_600_000),
        ] {
            let rules = file(expires);
            assert!(rules.bearer(&secret, end - 1).is_ok(), "{expires}");
            assert!(rules.bearer(&secret, end).is_err(), "{expires}");
        }
        assert!(file("").bearer(&secret, u64::MAX).is_ok(), "without an end");
    }
}
