//! Applies the [`Conditions`] of a search to tasks, in the task log and in the archive alike.
//!
//! **Invariant:** content that the caller may not read is never examined. It therefore affects neither the matches, nor the
//! warnings, nor the point at which a search reaches its limits.

use std::collections::BTreeMap;

use proto::api::{ApiError, ApiErrorKind};
use proto::arguments::Exact;
use proto::job::JobName;
use proto::search::{Conditions, TEXT_BYTES_MAX};
use proto::task::TaskSpec;
use proto::{arguments, workflow};

/// The result of examining a task.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// The task matches.
    Match,
    /// The task does not match.
    Mismatch,
    /// The result is that of [`Matcher::matches_payload`] for the separately stored payload.
    NeedsPayload,
    /// The result depends on a payload that may have been deleted.
    Discarded,
}

/// The parts of a task that a caller may read. Each level includes the previous ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Readable {
    Nothing,
    Names,
    Arguments,
    Keys,
}

/// Validated conditions.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Matcher {
    conditions: Conditions,
    /// The search text after case folding.
    text: Option<String>,
    /// The text of the error after case folding.
    error: Option<String>,
    argument: Option<Exact>,
}

impl Matcher {
    /// Validates the conditions.
    ///
    /// # Errors
    /// A text is blank, too long or malformed. A blank text, such as an unset shell variable, must not select all tasks.
    pub fn new(conditions: Conditions) -> Result<Self, ApiError> {
        let invalid = |message| ApiError::new(ApiErrorKind::Invalid, message);
        let Conditions { text, argument, error, .. } = &conditions;
        for (name, text) in [("search text", text), ("argument", argument), ("error text", error)] {
            if text
                .as_ref()
                .is_some_and(|text| text.len() > TEXT_BYTES_MAX || fold_line(text).trim().is_empty())
            {
                return Err(invalid(format!(
                    "invalid {name}: expected 1 to {TEXT_BYTES_MAX} bytes, not only spaces"
                )));
            }
        }
        Ok(Self {
            text: text.as_deref().map(fold_line),
            error: error.as_deref().map(fold_line),
            argument: argument.as_deref().map(Exact::parse).transpose().map_err(invalid)?,
            conditions,
        })
    }

    /// Returns the conditions.
    pub const fn conditions(&self) -> &Conditions {
        &self.conditions
    }

    /// Applies the condition on the error. `errors` returns the texts that describe the task's latest one, and receives
    /// whether they may quote output. A viewer's `jobs` do not show that right, so only the owner and operators have it.
    pub fn matches_error(&self, spec: &TaskSpec, errors: impl FnOnce(bool) -> Vec<String>) -> bool {
        self.error.as_deref().is_none_or(|text| {
            (self.owns(spec) || self.is_granted(spec))
                && errors(self.owns(spec)).iter().any(|it| fold_line(it).contains(text))
        })
    }

    /// Applies the condition on a named argument to a run of a job. `params` includes the defaults. A run that has
    /// no stored definition is compared by the values that were submitted.
    pub fn matches_params(&self, spec: &TaskSpec, params: Option<&BTreeMap<String, String>>) -> bool {
        self.argument.as_ref().filter(|it| names_param(it, spec)).is_none_or(|argument| {
            self.readable(spec) >= Readable::Arguments
                && match params.filter(|params| !params.is_empty()) {
                    Some(params) => argument.matches_params(params),
                    None => proto::job::params(&spec.payload).is_ok_and(|it| argument.matches_params(&it)),
                }
        })
    }

    /// Applies all conditions except those on errors, the parameters of jobs and the status of workflows.
    /// `failure_group` returns the digest of the task's group.
    pub fn examine(
        &self,
        spec: &TaskSpec,
        has_separate_payload: bool,
        failure_group: impl FnOnce() -> Option<u64>,
    ) -> Verdict {
        let readable = self.readable(spec);
        // The ID of another owner's group would confirm a guess of its error.
        let is_member = |digest| self.owns(spec) && failure_group() == Some(digest);
        if readable == Readable::Nothing
            || self.conditions.without_decisions && workflow::is_decision(spec)
            || !self.conditions.failure_group.as_ref().map(|group| group.digest).is_none_or(is_member)
        {
            return Verdict::Mismatch;
        }
        if self.payload_argument(spec).is_none() && self.is_in_names_or_keys(spec) {
            Verdict::Match
        } else if readable < Readable::Arguments {
            Verdict::Mismatch
        } else if has_separate_payload {
            Verdict::NeedsPayload
        } else if may_have_lost_payload(spec) {
            Verdict::Discarded
        } else if self.matches_payload(spec, &spec.payload) {
            Verdict::Match
        } else if arguments::has_placeholder(spec) || proto::value::of_payload(spec, &spec.payload).is_some()
        {
            Verdict::Discarded
        } else {
            Verdict::Mismatch
        }
    }

    /// Returns true if the arguments in a task's payload complete the match.
    pub fn matches_payload(&self, spec: &TaskSpec, payload: &[u8]) -> bool {
        match self.payload_argument(spec) {
            Some(argument) if !argument.matches(spec, payload) => false,
            Some(_) if self.is_in_names_or_keys(spec) => true,
            _ => self.is_in(&arguments::text(spec, payload)),
        }
    }

    fn payload_argument(&self, spec: &TaskSpec) -> Option<&Exact> {
        self.argument.as_ref().filter(|it| !names_param(it, spec))
    }

    fn is_in_names_or_keys(&self, spec: &TaskSpec) -> bool {
        names(spec).any(|name| self.is_in(name))
            || self.readable(spec) >= Readable::Keys && keys(spec).any(|key| self.is_in(key))
    }

    /// Returns true if `field` contains the text, or if there is no condition on text.
    fn is_in(&self, field: &str) -> bool {
        self.text.as_deref().is_none_or(|text| fold(field).contains(text))
    }

    /// Returns true if the caller owns the task or is an operator.
    fn owns(&self, spec: &TaskSpec) -> bool {
        let viewer = self.conditions.viewer.as_ref();
        viewer.is_none_or(|viewer| viewer.owner.is_some() && viewer.owner.as_deref() == spec.owner.as_deref())
    }

    /// Returns true if the task is a run or a step of a job in the caller's grants.
    fn is_granted(&self, spec: &TaskSpec) -> bool {
        let mut patterns = self.conditions.viewer.iter().flat_map(|viewer| &viewer.jobs);
        let job = spec.rules().job.as_ref().or_else(|| job_of_step(spec));
        job.is_some_and(|job| patterns.any(|pattern| text::matches_pattern(pattern, job.as_str())))
    }

    /// Applies the rules by which the node's guard redacts a task.
    fn readable(&self, spec: &TaskSpec) -> Readable {
        let Some(viewer) = &self.conditions.viewer else { return Readable::Keys };
        match (self.owns(spec), self.is_granted(spec)) {
            (false, false) if !viewer.has_role => Readable::Nothing,
            (false, false) => Readable::Names,
            // The description of a job's step comes from the cluster configuration.
            _ if job_of_step(spec).is_some() => Readable::Names,
            (false, true) => Readable::Arguments,
            (true, _) => Readable::Keys,
        }
    }
}

/// Returns true if a default can match. That requires a name, because a preview shows only submitted values.
fn names_param(argument: &Exact, spec: &TaskSpec) -> bool {
    argument.is_named() && spec.rules().job.is_some()
}

fn job_of_step(spec: &TaskSpec) -> Option<&JobName> {
    spec.rules().step.as_ref()?.job.as_ref()
}

/// Returns true if a task has no payload, although its kind takes one. The success of a task on a node deletes a large payload.
fn may_have_lost_payload(spec: &TaskSpec) -> bool {
    let rules = spec.rules();
    let is_gate = rules.step.as_ref().is_some_and(|step| step.gate.is_some());
    let is_exempt = rules.worker || is_gate || ["noop", proto::job::KIND].contains(&spec.kind.as_str());
    spec.payload.is_empty() && !is_exempt
}

fn names(spec: &TaskSpec) -> impl Iterator<Item = &str> {
    let job = spec.rules().job.as_ref().map(|job| job.as_str());
    [Some(spec.kind.as_str()), spec.name.as_deref(), job].into_iter().flatten()
}

fn keys(spec: &TaskSpec) -> impl Iterator<Item = &str> {
    let rules = spec.rules();
    let queue_keys = rules.keys.iter().flat_map(|keys| [&keys.unique, &keys.fair, &keys.rate_key]);
    let locks = rules.limits.iter().map(|limit| limit.key.as_str());
    queue_keys.chain([&spec.idempotency_key]).filter_map(Option::as_deref).chain(locks)
}

/// Like [`fold`], and replaces line breaks and other control characters with spaces.
fn fold_line(text: &str) -> String {
    fold(&text.replace(char::is_control, " "))
}

/// Removes differences of case. The conversion through upper case also equates `ß` with `ss`, and both forms of sigma.
fn fold(text: &str) -> String {
    if text.is_ascii() {
        return text.to_ascii_lowercase();
    }
    let mut folded = String::with_capacity(text.len());
    for c in text.chars() {
        if c.is_ascii() {
            folded.push(c.to_ascii_lowercase());
        } else {
            folded.extend(c.to_lowercase().flat_map(char::to_uppercase).flat_map(char::to_lowercase));
        }
    }
    folded
}

#[cfg(test)]
mod tests {
    use proto::failures::group_id;
    use proto::search::Viewer;
    use serde_json::{Value, json};

    use super::*;

    /// Returns a task of `user:ada`.
    fn task(kind: &str, payload: &str, rules: Value) -> TaskSpec {
        let spec = json!({
            "kind": kind, "payload": payload.as_bytes(), "name": "the-name", "idempotency_key": "the-key",
            "owner": "user:ada", "rules": rules,
        });
        serde_json::from_value(spec).unwrap()
    }

    fn matcher(text: &str, viewer: Option<Viewer>) -> Matcher {
        Matcher::new(Conditions { text: Some(text.to_owned()), viewer, ..Conditions::default() }).unwrap()
    }

    fn viewer(owner: &str, has_role: bool, jobs: &[&str]) -> Option<Viewer> {
        let jobs = jobs.iter().map(|job| (*job).to_owned()).collect();
        Some(Viewer { owner: Some(owner.to_owned()), has_role, jobs, ..Viewer::default() })
    }

    #[test]
    fn a_search_ignores_case_and_escapes() {
        let payload = r#"{"args":[4711,"M\u00fcller","Straße","ΟΔΟΣ","a\/b\nc"],"kwargs":{"to":"ada"}}"#;
        let keys = json!({ "unique": "u-1", "fair": "f-1", "rate_key": "r-1" });
        let rules = json!({ "worker": true, "keys": keys, "limits": [{ "key": "l-1", "max": 1 }] });
        let spec = task("shop.mail", payload, rules);
        let verdict = |text| matcher(text, None).examine(&spec, false, || None);
        for text in "MAIL The-Name the-key u-1 f-1 r-1 l-1 4711 MÜLLER STRASSE οδος a/b\nc to=ada".split(' ')
        {
            assert_eq!(verdict(text), Verdict::Match, "{text}");
        }
        for text in ["4712", "u00fc", "args", "muller", "user:ada"] {
            assert_eq!(verdict(text), Verdict::Mismatch, "{text}");
        }
        for text in [String::new(), " \t".to_owned(), "x".repeat(TEXT_BYTES_MAX + 1)] {
            assert!(Matcher::new(Conditions { text: Some(text), ..Conditions::default() }).is_err());
        }
    }

    #[test]
    fn a_caller_finds_only_content_that_it_may_read() {
        let plain = task("shop.mail", "the-argument", json!({ "worker": true }));
        let run = task("job", r#"{"volume":"the-argument"}"#, json!({ "job": "db-copy" }));
        let of = json!({ "run": proto::TaskId::from_u128(1), "job": "db-copy", "step": "a" });
        let step = task("exec", r#"{"argv":["the-argument"]}"#, json!({ "step": of }));
        let rows = [
            (None, &step, "name argument key"),
            (viewer("user:ada", true, &[]), &plain, "name argument key"),
            (viewer("user:ada", false, &[]), &run, "name argument key"),
            (viewer("user:ada", true, &["*"]), &step, "name"),
            (viewer("user:bob", true, &["*"]), &plain, "name"),
            (viewer("user:bob", true, &["web-*"]), &run, "name"),
            (viewer("user:bob", false, &["db-*"]), &run, "name argument"),
            (viewer("user:bob", false, &["db-*"]), &step, "name"),
            (viewer("user:bob", false, &[]), &run, ""),
        ];
        for (viewer, spec, expected) in rows {
            let verdict = |part: &str, is_separate| {
                matcher(&format!("the-{part}"), viewer.clone()).examine(spec, is_separate, || None)
            };
            let mut found = vec!["name", "argument", "key"];
            found.retain(|part| verdict(part, false) == Verdict::Match);
            assert_eq!(found.join(" "), expected, "{viewer:?} {}", spec.kind);
            assert_eq!(verdict("other", true) == Verdict::NeedsPayload, found.contains(&"argument"));

            let error = Conditions { error: Some("DISK full".to_owned()), viewer, ..Conditions::default() };
            let is_match =
                Matcher::new(error).unwrap().matches_error(spec, |_| vec!["disk\nfull".to_owned()]);
            assert_eq!(is_match, found.contains(&"argument") || *spec == step, "{expected}");
        }
    }

    #[test]
    fn a_deleted_payload_of_any_kind_makes_a_search_incomplete() {
        for (kind, worker, expected) in [
            ("resize", false, Verdict::Discarded),
            ("resize", true, Verdict::Mismatch),
            ("noop", false, Verdict::Mismatch),
            ("job", false, Verdict::Mismatch),
        ] {
            let spec = task(kind, "", json!({ "worker": worker }));
            assert_eq!(matcher("4711", None).examine(&spec, false, || None), expected, "{kind}");
        }
    }

    #[test]
    fn groups_and_discarded_commands_of_other_owners_are_not_revealed() {
        let spec = task("exec", "", Value::Null);
        for (owner, member, discarded) in [
            ("user:ada", Verdict::Match, Verdict::Discarded),
            ("user:bob", Verdict::Mismatch, Verdict::Mismatch),
        ] {
            let viewer = viewer(owner, true, &[]);
            assert_eq!(matcher("backup", viewer.clone()).examine(&spec, false, || None), discarded);
            let group = Conditions { failure_group: Some(group_id("exec", 7)), viewer, ..Default::default() };
            let group = Matcher::new(group).unwrap();
            assert_eq!(group.examine(&spec, false, || Some(7)), member);
            assert_eq!(group.examine(&spec, false, || Some(8)), Verdict::Mismatch);
        }
    }
}
