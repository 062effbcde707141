//! Authenticates a delivery, and identifies it by its authenticated content. Performs no I/O.
//!
//! **Invariant** every delivery costs the same passes over its body, whatever its webhook's scheme and number
//! of secrets, and even if there is no such webhook.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use ring::{digest, hmac};

use super::{SECRETS_MAX, Scheme, Webhooks};

/// Upper bound on the difference between a signed timestamp and the node's clock, in seconds. The libraries
/// of Standard Webhooks use the same value.
const TOLERANCE_SECONDS: u64 = 300;

/// Upper bound on the signatures of one delivery that are compared.
const SIGNATURES_MAX: usize = 8;

/// An authentic delivery.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Verified {
    /// The job of the webhook.
    pub job: String,
    /// The digest that repetitions of the delivery share. It does not depend on the secret.
    pub digest: String,
    /// The event type from the sender's header, which is not signed.
    pub event: Option<String>,
    /// Whether the sender only tests the webhook.
    pub is_ping: bool,
}

/// The reason why a delivery is rejected. It is meant for operators, and never for the sender.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BadDelivery {
    /// The rules have no webhook with this name.
    #[error("unknown webhook")]
    Unknown,
    /// No secret of the webhook could be read.
    #[error("the webhook has no usable secret on this node; run taskd doctor")]
    NoSecret,
    /// The request lacks this header of the webhook's scheme.
    #[error("the header {0} is missing; check the webhook's scheme, and that the sender has a secret")]
    Missing(&'static str),
    /// The signature or the token matches no secret.
    #[error("the signature or token does not match the webhook's secret")]
    Mismatch,
    /// The signature is valid, but its timestamp is too old or in the future.
    #[error("the signed timestamp differs from this node's clock by more than {TOLERANCE_SECONDS}s")]
    Stale,
}

impl Scheme {
    /// Returns the header with the signature or the token.
    const fn proof_header(self) -> &'static str {
        match self {
            Self::Github => "x-hub-signature-256",
            Self::Standard => "webhook-signature",
            Self::Gitlab => "x-gitlab-token",
        }
    }
}

impl Webhooks {
    /// Authenticates a delivery to the webhook `name` at `now_ms`, in Unix milliseconds. `header` returns the
    /// value of a header by its lowercase name.
    ///
    /// # Errors
    /// The webhook does not exist, or the delivery is not authentic or is stale.
    pub fn verify<'a>(
        &self,
        name: &str,
        header: &dyn Fn(&str) -> Option<&'a str>,
        body: &[u8],
        now_ms: u64,
    ) -> Result<Verified, BadDelivery> {
        let webhook = self.0.get(name);
        let scheme = webhook.map_or(Scheme::Github, |webhook| webhook.scheme);
        let value = |name| header(name).unwrap_or_default();
        let prefix = match scheme {
            Scheme::Standard => format!("{}.{}.", value("webhook-id"), value("webhook-timestamp")),
            Scheme::Github | Scheme::Gitlab => String::new(),
        };
        let mut is_authentic = false;
        for index in 0..SECRETS_MAX {
            let secret = webhook.and_then(|webhook| webhook.keys.get(index)).map(|key| key.0.as_slice());
            let is_match =
                matches(scheme, secret.unwrap_or_default(), value(scheme.proof_header()), &prefix, body);
            is_authentic |= std::hint::black_box(is_match) & secret.is_some();
        }

        let webhook = webhook.ok_or(BadDelivery::Unknown)?;
        let required = |name| header(name).filter(|it| !it.is_empty()).ok_or(BadDelivery::Missing(name));
        if webhook.keys.is_empty() {
            return Err(BadDelivery::NoSecret);
        }
        required(scheme.proof_header())?;
        if !is_authentic {
            return Err(BadDelivery::Mismatch);
        }
        let (digest, event) = match scheme {
            // `X-GitHub-Delivery` is not signed, so a replay could change it.
            Scheme::Github => (digest_of("", body), header("x-github-event")),
            // The token authenticates all headers. The key tells apart two events with equal bodies.
            Scheme::Gitlab => (digest_of(value("idempotency-key"), body), header("x-gitlab-event")),
            Scheme::Standard => {
                let signed = required("webhook-timestamp")?.parse::<u64>();
                if !signed.is_ok_and(|seconds| seconds.abs_diff(now_ms / 1_000) <= TOLERANCE_SECONDS) {
                    return Err(BadDelivery::Stale);
                }
                (digest_of(required("webhook-id")?, &[]), None)
            }
        };
        let is_ping = scheme == Scheme::Github && event == Some("ping");
        Ok(Verified { job: webhook.job.clone(), digest, event: event.map(str::to_owned), is_ping })
    }
}

/// Returns true if `proof`, the value of the scheme's header, shows that the sender has `secret`.
fn matches(scheme: Scheme, secret: &[u8], proof: &str, prefix: &str, body: &[u8]) -> bool {
    let key = hmac::Key::new(hmac::HMAC_SHA256, secret);
    let mut context = hmac::Context::with_key(&key);
    context.update(prefix.as_bytes());
    context.update(body);
    let tag = std::hint::black_box(context.sign());
    // ring compares only tags in constant time, so both values are turned into tags.
    let equal = |given: &str, expected: &[u8]| {
        hmac::verify(&key, given.as_bytes(), hmac::sign(&key, expected).as_ref()).is_ok()
    };
    match scheme {
        Scheme::Github => equal(proof, format!("sha256={}", text::hex(tag.as_ref())).as_bytes()),
        Scheme::Gitlab => equal(proof, secret),
        Scheme::Standard => {
            let expected = format!("v1,{}", STANDARD.encode(tag));
            proof.splitn(SIGNATURES_MAX, ' ').any(|signature| equal(signature, expected.as_bytes()))
        }
    }
}

fn digest_of(id: &str, body: &[u8]) -> String {
    let mut context = digest::Context::new(&digest::SHA256);
    // A header cannot contain a line break.
    for part in [id.as_bytes(), b"\n", body] {
        context.update(part);
    }
    text::hex(context.finish().as_ref())
}

#[cfg(test)]
mod tests {
    use super::super::{Key, Webhook};
    use super::BadDelivery::{Mismatch, Missing, NoSecret, Stale, Unknown};
    use super::*;

    // The examples in the documentation of GitHub and in the libraries of Standard Webhooks.
    const GITHUB_SECRET: &str = "It's a Secret to Everybody";
    const GITHUB_BODY: &str = "Hello, World!";
    const GITHUB: (&str, &str) =
        ("x-hub-signature-256", "sha256=757107ea0eb2509fc211221cce984b8a37570b6d7586c22c46f4379c8b043e17");
    const STANDARD_SECRET: &str = "MfKQ9r8GKYqrTwjUPD8ILPZIo2LaLaSw";
    const STANDARD_BODY: &str = r#"{"test": 2432232314}"#;
    const SIGNED_AT: u64 = 1_614_265_330;
    const ID: (&str, &str) = ("webhook-id", "msg_p5jXN8AQM9LWM0D4loKWxJek");
    const TIME: (&str, &str) = ("webhook-timestamp", "1614265330");
    const SIGNATURE: (&str, &str) = ("webhook-signature", "v1,g0hM9SsE+OTPJTGt/tmIKtSyZlE3uFJELVlNIOLJ1OE=");
    const TOKEN: (&str, &str) = ("x-gitlab-token", "token");

    fn verify(
        name: &str,
        headers: &[(&str, &str)],
        body: &str,
        seconds: u64,
    ) -> Result<Verified, BadDelivery> {
        let webhook = |name: &str, scheme, keys: &[&[u8]]| {
            let keys = keys.iter().map(|key| Key(key.to_vec())).collect();
            (name.to_owned(), Webhook { job: "deploy".to_owned(), scheme, secret_files: Vec::new(), keys })
        };
        let all = [
            webhook("github", Scheme::Github, &[b"old", GITHUB_SECRET.as_bytes()]),
            webhook("standard", Scheme::Standard, &[&STANDARD.decode(STANDARD_SECRET).unwrap()]),
            webhook("gitlab", Scheme::Gitlab, &[b"token"]),
            webhook("single", Scheme::Github, &[b"other"]),
            webhook("broken", Scheme::Gitlab, &[]),
        ];
        let header = |name: &str| headers.iter().find(|(key, _)| *key == name).map(|(_, value)| *value);
        Webhooks(all.into()).verify(name, &header, body.as_bytes(), seconds * 1_000)
    }

    #[test]
    fn only_authentic_deliveries_are_accepted() {
        let empty_key = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, b""), b"");
        let empty_key = format!("sha256={}", text::hex(empty_key.as_ref()));
        let several = format!("v1a,other v1,old {}", SIGNATURE.1);
        for (name, headers, body, expected) in [
            ("github", &[GITHUB][..], GITHUB_BODY, None),
            ("github", &[GITHUB], "Hello, World!\n", Some(Mismatch)),
            ("github", &[(GITHUB.0, "sha256=")], GITHUB_BODY, Some(Mismatch)),
            ("github", &[(TOKEN.0, GITHUB_SECRET)], GITHUB_BODY, Some(Missing(GITHUB.0))),
            ("single", &[GITHUB], GITHUB_BODY, Some(Mismatch)),
            ("single", &[(GITHUB.0, &empty_key)], "", Some(Mismatch)),
            ("absent", &[(GITHUB.0, &empty_key)], "", Some(Unknown)),
            ("standard", &[ID, TIME, SIGNATURE], STANDARD_BODY, None),
            ("standard", &[ID, TIME, (SIGNATURE.0, &several)], STANDARD_BODY, None),
            ("standard", &[(ID.0, "other"), TIME, SIGNATURE], STANDARD_BODY, Some(Mismatch)),
            ("standard", &[ID, (TIME.0, "1614265331"), SIGNATURE], STANDARD_BODY, Some(Mismatch)),
            ("gitlab", &[TOKEN], "", None),
            ("gitlab", &[(TOKEN.0, "toke")], "", Some(Mismatch)),
            ("gitlab", &[(TOKEN.0, "")], "", Some(Missing(TOKEN.0))),
            ("broken", &[(TOKEN.0, "")], "", Some(NoSecret)),
        ] {
            assert_eq!(verify(name, headers, body, SIGNED_AT).err(), expected, "{name} {headers:?}");
        }
    }

    #[test]
    fn a_signed_timestamp_must_be_recent() {
        let at = |seconds| verify("standard", &[ID, TIME, SIGNATURE], STANDARD_BODY, seconds).err();
        let times = [SIGNED_AT - 301, SIGNED_AT - 300, SIGNED_AT + 300, SIGNED_AT + 301];
        assert_eq!(times.map(at), [Some(Stale), None, None, Some(Stale)]);
    }

    #[test]
    fn only_authenticated_content_identifies_a_delivery() {
        let digest = |name, headers: &[_], body| verify(name, headers, body, SIGNED_AT).unwrap().digest;
        let replayed =
            [GITHUB, ("x-github-delivery", "2"), ("x-github-event", "tag"), ("idempotency-key", "2")];
        assert_eq!(digest("github", &[GITHUB], GITHUB_BODY), digest("github", &replayed, GITHUB_BODY));
        assert_ne!(digest("gitlab", &[TOKEN], "a"), digest("gitlab", &[TOKEN], "b"));
        assert_ne!(
            digest("gitlab", &[TOKEN], "a"),
            digest("gitlab", &[TOKEN, ("idempotency-key", "2")], "a")
        );
    }
}
