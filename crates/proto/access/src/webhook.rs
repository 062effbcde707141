//! Incoming webhooks: their `[webhook.NAME]` tables and their secrets.
//!
//! A signature can be verified only with the secret itself, so the rules name a file for it. Parsing the
//! rules never reads that file, because users who must not know the secret also validate them.

mod secret;
mod verify;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use toml::Spanned;
use toml::de::{DeTable, DeValue};

use self::secret::Key;
pub use self::secret::UnusableSecret;
pub use self::verify::{BadDelivery, Verified};
use crate::values::{Slip, list, text, unknown_key};

/// Upper bound on the secrets of a webhook: the old and the new one during a rotation.
const SECRETS_MAX: usize = 2;

/// Upper bound on the length of the name of a webhook or a job, in bytes.
const NAME_BYTES_MAX: usize = 63;

const KEYS: [&str; 3] = ["job", "scheme", "secret_file"];

/// The way in which a sender authenticates its deliveries.
#[derive(Clone, Copy, Debug, PartialEq, Eq, strum::Display, strum::EnumString)]
#[strum(serialize_all = "lowercase", ascii_case_insensitive)]
enum Scheme {
    /// An HMAC of the body, in `X-Hub-Signature-256`.
    Github,
    /// An HMAC of the ID, the timestamp and the body, as Standard Webhooks specifies it.
    Standard,
    /// The secret itself, in `X-Gitlab-Token`.
    Gitlab,
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct Webhook {
    job: String,
    scheme: Scheme,
    secret_files: Vec<PathBuf>,
    /// The usable secrets. Empty until they have been read.
    keys: Vec<Key>,
}

/// The webhooks of the access rules, by name.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Webhooks(BTreeMap<String, Webhook>);

impl Webhooks {
    /// The webhooks of a node without an access file.
    pub const NONE: Self = Self(BTreeMap::new());

    /// Reads all `[webhook.NAME]` tables. `at` is the position of the key `webhook`.
    pub(crate) fn parse(at: usize, value: &Spanned<DeValue<'_>>) -> Result<Self, Slip> {
        let DeValue::Table(named) = value.get_ref() else { return Err(shape(at)) };
        let mut webhooks = BTreeMap::new();
        for (name, value) in named {
            let at = name.span().start;
            let DeValue::Table(fields) = value.get_ref() else { return Err(shape(at)) };
            let name = checked_name("webhook", at, name.get_ref().to_string())?;
            webhooks.insert(name, Webhook::parse(at, fields)?);
        }
        Ok(Self(webhooks))
    }

    /// Reads the secrets, and returns those that cannot be used. A webhook without a usable secret accepts
    /// no delivery. `task_secrets` is the directory whose files tasks can request. Blocking.
    pub fn read_secrets(&mut self, task_secrets: Option<&Path>) -> Vec<UnusableSecret> {
        let mut unusable = Vec::new();
        for (name, Webhook { scheme, secret_files, keys, .. }) in &mut self.0 {
            keys.clear();
            for path in &*secret_files {
                match Key::read(path, *scheme, task_secrets) {
                    Ok(key) => keys.push(key),
                    Err(fault) => unusable.push(UnusableSecret::new(name, path, fault)),
                }
            }
        }
        unusable
    }

    /// Returns the files of all secrets.
    pub fn secret_files(&self) -> impl Iterator<Item = &Path> {
        self.0.values().flat_map(|webhook| &webhook.secret_files).map(PathBuf::as_path)
    }

    /// Returns the job that the webhook `name` starts, if there is such a webhook.
    pub fn job(&self, name: &str) -> Option<&str> {
        self.0.get(name).map(|webhook| webhook.job.as_str())
    }

    /// Returns a line for each webhook, for the fingerprint of the rules. Readers see the fingerprint, so it
    /// must not depend on a secret.
    pub(crate) fn lines(&self) -> impl Iterator<Item = String> {
        self.0.iter().map(|(name, Webhook { job, scheme, secret_files, .. })| {
            let files: Vec<_> = secret_files.iter().map(|path| path.to_string_lossy()).collect();
            format!("webhook {name} {job} {scheme} {}\n", files.join(" "))
        })
    }
}

impl Webhook {
    fn parse(at: usize, fields: &DeTable<'_>) -> Result<Self, Slip> {
        let (mut job, mut scheme, mut files) = (None, None, None);
        for (key, value) in fields {
            let at = key.span().start;
            match key.get_ref().as_ref() {
                "job" => job = Some(checked_name("job", at, text("job", value)?)?),
                "scheme" => {
                    let name = text("scheme", value)?;
                    let unknown =
                        |_| (at, format!("unknown scheme {name:?}; use github, gitlab or standard"));
                    scheme = Some(name.parse().map_err(unknown)?);
                }
                "secret_file" => files = Some(secret_files(at, value)?),
                "secret" => return Err((at, "put the secret into a file, and set secret_file".to_owned())),
                other => return Err((at, unknown_key(other, &KEYS))),
            }
        }
        match (job, scheme, files) {
            (Some(job), Some(scheme), Some(secret_files)) => {
                Ok(Self { job, scheme, secret_files, keys: Vec::new() })
            }
            _ => Err(shape(at)),
        }
    }
}

fn secret_files(at: usize, value: &Spanned<DeValue<'_>>) -> Result<Vec<PathBuf>, Slip> {
    let paths = list(value).iter().map(|item| text("secret_file", item).map(PathBuf::from));
    let mut paths = paths.collect::<Result<Vec<_>, _>>()?;
    // The message does not quote the value, which may be the secret itself.
    if !(1..=SECRETS_MAX).contains(&paths.len()) || !paths.iter().all(|path| path.is_absolute()) {
        return Err((
            at,
            "secret_file must be an absolute path, or a list of two during a rotation".to_owned(),
        ));
    }
    paths.sort();
    Ok(paths)
}

fn checked_name(noun: &str, at: usize, name: String) -> Result<String, Slip> {
    let is_allowed = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'-';
    let has_length = (1..=NAME_BYTES_MAX).contains(&name.len());
    if has_length && name.bytes().all(is_allowed) && name.trim_matches('-') == name {
        return Ok(name);
    }
    Err((
        at,
        format!("invalid {noun} name {name:?}: use up to 63 lowercase letters, digits and inner hyphens"),
    ))
}

fn shape(at: usize) -> Slip {
    (at, "a webhook must be a [webhook.NAME] table with the keys job, scheme and secret_file".to_owned())
}

#[cfg(test)]
mod tests {
    use crate::{Caller, Role, Rules};

    const FILE: &str = "operator = 'user:*'\n[webhook.push]\njob = 'deploy'\nscheme = 'github'\n\
                        secret_file = '/etc/push'\n";

    #[test]
    fn a_webhook_has_one_job_and_no_rights() {
        let rules = Rules::parse(FILE).unwrap();
        assert_eq!((rules.webhooks().job("push"), rules.webhooks().job("deploy")), (Some("deploy"), None));
        let caller = Caller::Webhook("push".to_owned());
        assert!(rules.role(&caller) == Role::Denied && rules.grants(&caller).is_empty());
        assert_ne!(rules.fingerprint(), Rules::parse(&FILE.replace("deploy", "wipe")).unwrap().fingerprint());
    }

    #[test]
    fn errors_name_the_line_and_never_quote_a_secret() {
        for (old, new, line, expected) in [
            ("webhook.push", "webhook.Push", 2, "invalid webhook name"),
            ("webhook.push", "webhook", 3, "[webhook.NAME] table"),
            ("job = 'deploy'", "", 2, "the keys job, scheme and secret_file"),
            ("job =", "jobs =", 3, "did you mean job?"),
            ("'deploy'", "'deploy-*'", 3, "invalid job name"),
            ("github", "gitea", 4, "use github, gitlab or standard"),
            ("secret_file = '/etc/push'", "secret = 'hunter2'", 5, "into a file"),
            ("/etc/push", "hunter2", 5, "absolute path"),
            ("'/etc/push'", "['/a', '/b', '/c']", 5, "list of two"),
            ("user:*", "webhook:push", 1, "unknown kind"),
        ] {
            let error = Rules::parse(&FILE.replace(old, new)).unwrap_err();
            assert!(error.message.contains(expected) && !error.message.contains("hunter2"), "{error}");
            assert_eq!(error.line, Some(line), "{error}");
        }
    }
}
