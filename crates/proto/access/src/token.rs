//! Bearer tokens: secrets that authenticate a caller. The rules store only their hashes.

use std::fmt;

use jiff::civil::{Date, DateTime};
use jiff::tz::TimeZone;
use jiff::{Timestamp, ToSpan as _};
use sha2::{Digest, Sha256};
use text::hex;

use crate::BadIdentity;

/// The prefix of every token, which makes tokens recognizable to users and secret scanners.
const PREFIX: &str = "taskd_";

/// The number of hexadecimal digits by which a secret's hash is displayed.
const ID_DIGITS: usize = 8;

/// A secret of a bearer token in the access rules. A token can have several.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Secret {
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
    #[error("token {name} has expired ({expired}); create a new secret with taskd token new {name} --rotate")]
    Expired {
        /// The token's name.
        name: String,
        /// The expiry date, as written in the file.
        expired: String,
    },
    /// The token is that of the proxy, and the request identifies no user.
    #[error(transparent)]
    Identity(#[from] BadIdentity),
}

impl Secret {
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
        Ok(Self { sha256, expires: expires.filter(|text| text != "never").map(end).transpose()? })
    }

    /// Returns the secret's hash. Comparing it need not take constant time, because a hash does not help to find the secret.
    pub fn sha256(&self) -> &str {
        &self.sha256
    }

    /// Returns the start of the hash, by which an operator finds the secret in the file.
    pub fn id(&self) -> &str {
        self.sha256.get(..ID_DIGITS).unwrap_or(&self.sha256)
    }

    /// Returns the expiry time in Unix milliseconds, if the secret expires.
    pub fn expires_ms(&self) -> Option<u64> {
        self.expires.as_ref().map(|(end, _)| u64::try_from(end.as_millisecond()).unwrap_or(0))
    }

    /// Checks that this secret of the token `name` is valid at `now_ms`.
    ///
    /// # Errors
    /// The secret has expired.
    pub fn check(&self, name: &str, now_ms: u64) -> Result<(), BadToken> {
        let now = i64::try_from(now_ms).unwrap_or(i64::MAX);
        match &self.expires {
            Some((end, text)) if end.as_millisecond() <= now => {
                Err(BadToken::Expired { name: name.to_owned(), expired: text.clone() })
            }
            _ => Ok(()),
        }
    }
}

/// Writes the secret's values, for the fingerprint of the rules.
impl fmt::Display for Secret {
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

    #[test]
    fn each_secret_of_a_token_has_its_own_expiry() {
        let [(old, old_hash), (new, new_hash)] = [1, 2].map(|byte| new_token([byte; 32]));
        let parse = |secrets: &str| Rules::parse(&format!("operator = 'token:ci'\n[token.ci]\n{secrets}"));
        let rotating = format!(
            "sha256 = ['{old_hash}', {{ value = '{new_hash}', expires = 2028-03-01 }}]\nexpires = 2027-03-01"
        );
        let (rules, caller) = (parse(&rotating).unwrap(), Ok(Caller::Token("ci".to_owned())));
        assert_eq!(rules.bearer(&old, MARCH_2 - 1), caller);
        assert_eq!(rules.bearer(&new, MARCH_2 - 1), caller);
        assert!(matches!(rules.bearer(&old, MARCH_2), Err(BadToken::Expired { .. })));
        assert_eq!(rules.bearer(&new, MARCH_2), caller);
        assert!(rules.has_valid_token("ci", MARCH_2) && !rules.has_valid_token("ci", u64::MAX));

        let unlimited = parse(&rotating.replace("2028-03-01", "'never'")).unwrap();
        assert_eq!(unlimited.bearer(&new, u64::MAX), caller);

        let fingerprint = |secrets: String| parse(&format!("sha256 = {secrets}")).unwrap().fingerprint();
        assert_eq!(fingerprint(format!("['{old_hash}']")), fingerprint(format!("'{old_hash}'")));
        let both = fingerprint(format!("['{old_hash}', '{new_hash}']"));
        assert_eq!(both, fingerprint(format!("['{new_hash}', '{old_hash}']")));
        assert_ne!(both, fingerprint(format!("'{old_hash}'")));

        for (secrets, expected) in [
            ("[]".to_owned(), "at least one"),
            (format!("['{old_hash}', '{}']", old_hash.to_uppercase()), "twice"),
            (format!("[{{ value = '{old_hash}', expire = 2027-03-01 }}]"), "did you mean expires?"),
            ("[{ expires = 2027-03-01 }]".to_owned(), "value = "),
            (format!("['{old_hash}', '{new}']"), "64 hexadecimal digits"),
        ] {
            let error = parse(&format!("sha256 = {secrets}")).unwrap_err().to_string();
            assert!(error.contains(expected) && !error.contains(&new), "{error}");
        }
    }
}
