//! Whether a token that clients use is about to expire.

use proto::token::{TokenList, TokenSecret, is_in_use};

use crate::report::{Finding, Report};

pub(crate) const CHECK: &str = "tokens";

/// The time before the expiry of a secret from which it is reported: two weeks, in milliseconds.
const ROTATE_WITHIN_MS: u64 = 14 * 24 * 3_600_000;

/// Reports the expiring secrets that are in use. A token's last valid secret counts too, because a restart erases the record of use.
pub(crate) fn tokens(list: &TokenList, now_ms: u64) -> Report {
    let expiry = |secret: &TokenSecret| secret.expires_ms.unwrap_or(u64::MAX);
    let has_successor = |secret: &TokenSecret| {
        list.secrets.iter().any(|other| other.token == secret.token && expiry(other) > expiry(secret))
    };
    let finding = |secret: &TokenSecret| {
        let (TokenSecret { token, id, .. }, expires_ms) = (secret, expiry(secret));
        let is_needed = is_in_use(secret, now_ms) || now_ms < expires_ms && !has_successor(secret);
        let hint = if has_successor(secret) {
            format!(
                "deploy the newer secret until taskd token list shows no recent use of {id}, and remove {id} from the access rules"
            )
        } else {
            format!(
                "create another secret with taskd token new {token} --rotate, or remove the token if it is not needed"
            )
        };
        let (code, verb) =
            if now_ms < expires_ms { ("token-expires", "expires") } else { ("token-expired", "expired") };
        (is_needed && expires_ms.saturating_sub(now_ms) < ROTATE_WITHIN_MS).then(|| {
            let message =
                format!("secret {id} of token {token} {verb} at {}", text::date_in_seconds(expires_ms));
            Finding::warning(
                code,
                message,
                "from that time, the requests of its clients and workers are denied",
                hint,
            )
        })
    };
    if list.secrets.is_empty() {
        return Report::default();
    }
    Report::of(
        CHECK,
        list.secrets.iter().filter_map(finding).collect(),
        "no token in use expires within two weeks",
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    const DAY_MS: u64 = 24 * 3_600_000;

    /// Returns the findings on day 100, for secrets with the days of their expiry and of their last use.
    fn found(secrets: &[(Option<u64>, Option<u64>)]) -> Vec<&'static str> {
        let mut list = TokenList::default();
        for (expires, used) in secrets {
            let mut secret = TokenSecret::default();
            (secret.expires_ms, secret.used_ms) =
                (expires.map(|day| day * DAY_MS), used.map(|day| day * DAY_MS));
            list.secrets.push(secret);
        }
        tokens(&list, 100 * DAY_MS).findings.iter().map(|finding| finding.id).collect()
    }

    #[test]
    fn a_secret_is_reported_only_if_its_expiry_can_affect_a_client() {
        assert_eq!(found(&[(Some(113), None)]), ["token-expires"]);
        assert_eq!(found(&[(Some(113), Some(90)), (None, Some(100))]), ["token-expires"]);
        assert_eq!(found(&[(Some(99), Some(100))]), ["token-expired"]);
        assert!(found(&[(Some(115), Some(100)), (None, Some(100))]).is_empty());
        assert!(found(&[(Some(113), None), (Some(400), Some(100))]).is_empty(), "it has been replaced");
        assert!(found(&[(Some(99), Some(98))]).is_empty(), "its clients are gone");
    }
}
