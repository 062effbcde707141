//! Grants: permission to run or submit worker tasks of certain kinds, or to start, view or approve certain jobs, without a role.

use std::collections::BTreeSet;
use std::fmt;

/// The maximum length of a task kind, in bytes.
const KIND_BYTES_MAX: usize = 64;

/// The maximum length of a job name, in bytes.
const JOB_BYTES_MAX: usize = 63;

/// The grants of one caller.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Grants {
    /// The kinds that the caller can run as a worker.
    pub work: Patterns,
    /// The kinds of worker tasks that the caller can submit.
    pub submit: Patterns,
    /// The jobs that the caller can start. See [`may_run`](Self::may_run).
    pub run: Patterns,
    /// The jobs whose runs the caller can view and approve. See [`may_approve`](Self::may_approve).
    pub approve: Patterns,
    /// The jobs whose runs the caller can read, regardless of their owner. See [`may_view`](Self::may_view).
    pub view: Patterns,
}

impl Grants {
    /// Returns true if nothing is granted.
    pub fn is_empty(&self) -> bool {
        self.work.is_empty()
            && self.submit.is_empty()
            && self.run.is_empty()
            && self.approve.is_empty()
            && self.view.is_empty()
    }

    /// Returns true if the `run` grant covers the job with this name.
    pub fn may_run(&self, job: &str) -> bool {
        self.run.covers(job)
    }

    /// Returns true if the `approve` grant covers the job with this name.
    pub fn may_approve(&self, job: &str) -> bool {
        self.approve.covers(job)
    }

    /// Returns true if the `view` grant covers the job with this name.
    pub fn may_view(&self, job: &str) -> bool {
        self.view.covers(job)
    }

    pub(crate) fn add(&mut self, other: &Self) {
        self.work.0.extend(other.work.0.iter().cloned());
        self.submit.0.extend(other.submit.0.iter().cloned());
        self.run.0.extend(other.run.0.iter().cloned());
        self.approve.0.extend(other.approve.0.iter().cloned());
        self.view.0.extend(other.view.0.iter().cloned());
    }
}

/// Formats the grants that are not empty, such as `work = ["shop.*"] and run = ["backup"]`.
impl fmt::Display for Grants {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let all = [
            ("work", &self.work),
            ("submit", &self.submit),
            ("run", &self.run),
            ("approve", &self.approve),
            ("view", &self.view),
        ];
        let given = all.into_iter().filter(|(_, patterns)| !patterns.is_empty());
        let given: Vec<_> = given.map(|(key, patterns)| format!("{key} = {patterns}")).collect();
        f.write_str(&text::and(&given))
    }
}

/// A set of task kinds or of job names. Each pattern is either a name or a prefix followed by `*`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Patterns(BTreeSet<String>);

impl Patterns {
    /// Adds a pattern for task kinds.
    ///
    /// # Errors
    /// The pattern is malformed or names the kind `exec`.
    pub(crate) fn insert(&mut self, pattern: &str) -> Result<(), String> {
        let fixed = pattern.strip_suffix('*').unwrap_or(pattern);
        let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"._-".contains(&byte);
        if pattern.is_empty() || fixed.len() > KIND_BYTES_MAX || !fixed.bytes().all(is_allowed) {
            return Err(format!(
                "invalid pattern {pattern:?}: expected a task kind such as \"shop.charge\", or a prefix \
                 followed by *, such as \"shop.*\""
            ));
        }
        if pattern == "exec" {
            return Err(
                "the kind \"exec\" cannot be granted; to allow commands, use the submitter role".to_owned()
            );
        }
        self.0.insert(pattern.to_owned());
        Ok(())
    }

    /// Adds a pattern for job names.
    ///
    /// # Errors
    /// The pattern is malformed.
    pub(crate) fn insert_job(&mut self, pattern: &str) -> Result<(), String> {
        let fixed = pattern.strip_suffix('*').unwrap_or(pattern);
        let is_allowed = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'-';
        if pattern.is_empty() || fixed.len() > JOB_BYTES_MAX || !fixed.bytes().all(is_allowed) {
            return Err(format!(
                "invalid pattern {pattern:?}: expected a job name such as \"backup\", or a prefix followed \
                 by *, such as \"db-*\""
            ));
        }
        self.0.insert(pattern.to_owned());
        Ok(())
    }

    /// Returns true if there are no patterns.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns true if a pattern matches `kind`. No pattern matches `exec`.
    pub fn matches(&self, kind: &str) -> bool {
        kind != "exec" && self.covers(kind)
    }

    fn covers(&self, name: &str) -> bool {
        self.iter().any(|pattern| text::matches_pattern(pattern, name))
    }

    /// Returns the patterns in alphabetical order.
    pub fn iter(&self) -> impl Iterator<Item = &str> {
        self.0.iter().map(String::as_str)
    }
}

/// Formats the patterns as a TOML array.
impl fmt::Display for Patterns {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.iter()).finish()
    }
}

#[cfg(test)]
mod tests {
    use crate::{Caller, Role, Rules, User};

    #[test]
    fn a_caller_gets_the_grants_of_all_its_entries_unless_it_is_denied() {
        let hash = "0".repeat(64);
        let text = format!(
            "operator = 'user:root'\ndenied = 'user:bob'\n\
             [token.shop]\nsha256 = '{hash}'\nwork = ['shop.*', 'mail.send']\n\
             [user.ada]\nsubmit = '*'\n[group.dev]\nwork = 'dev.*'\n[cert.'App.example']\nsubmit = 'app.run'"
        );
        let rules = Rules::parse(&text).unwrap();
        let user = |name: &str| {
            let (name, group_names) = (Some(name.to_owned()), vec!["dev".to_owned()]);
            Caller::User(User { id: 7, name, groups: Vec::new(), group_names, complete: true })
        };
        let token = Caller::Token("shop".to_owned());
        let shop = rules.grants(&token);
        let kinds = ["shop.charge", "mail.send", "shop", "shopping.x", "mail.send2"];
        assert_eq!(kinds.map(|kind| shop.work.matches(kind)), [true, true, false, false, false]);
        assert!(shop.submit.is_empty() && rules.role(&token) == Role::Denied);
        let ada = rules.grants(&user("ada"));
        assert!(ada.work.matches("dev.x") && ada.submit.matches("any") && !ada.submit.matches("exec"));
        assert!(rules.grants(&Caller::Certificate(vec!["app.example".to_owned()])).submit.matches("app.run"));
        assert!(rules.grants(&user("bob")).is_empty());
        assert!(rules.grants(&Caller::User(User::unnamed(7))).is_empty(), "it could be bob");
        let wider = Rules::parse(&text.replace("dev.*", "de*")).unwrap();
        assert_ne!(rules.fingerprint(), wider.fingerprint());
    }

    #[test]
    fn a_run_grant_names_jobs() {
        let parse = |run: &str| Rules::parse(&format!("operator = 'user:root'\n[cert.ada]\nrun = {run}"));
        let rules = parse("['backup', 'db-*', 'exec']").unwrap();
        let grants = rules.grants(&Caller::Certificate(vec!["ada".to_owned()]));
        let jobs = ["backup", "db-dump", "exec", "backup-2", "db"];
        assert_eq!(jobs.map(|job| grants.may_run(job)), [true, true, true, false, false]);
        assert_eq!(grants.to_string(), r#"run = ["backup", "db-*", "exec"]"#);
        assert_ne!(rules.fingerprint(), parse("'backup'").unwrap().fingerprint());
        for invalid in ["''", "'Backup'", "'db.*'", "'*-dump'", "[1]"] {
            assert_eq!(parse(invalid).unwrap_err().line, Some(3), "{invalid}");
        }
    }
}
