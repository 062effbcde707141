//! Reads the JUnit reports of nextest, pytest and Node.js.

use std::fs;
use std::path::PathBuf;
use std::sync::atomic::{AtomicU32, Ordering};

use anyhow::{Context, Result};
use roxmltree::{Document, Node};

use super::summary::{Outcome, reconcile};
use crate::workspace::Workspace;

/// The size to which the summary truncates the cause of a failure.
const CAUSE_LINES: usize = 4;
const CAUSE_COLUMNS: usize = 300;

/// A temporary directory for the report of one runner.
#[derive(Debug)]
pub(super) struct Report {
    dir: PathBuf,
}

impl Report {
    pub(super) fn new(workspace: &Workspace) -> Result<Self> {
        static NUMBER: AtomicU32 = AtomicU32::new(0);
        let number = NUMBER.fetch_add(1, Ordering::Relaxed);
        let dir = workspace.target.join(format!("tmp/report-{}-{number}", std::process::id()));
        fs::create_dir_all(&dir).with_context(|| format!("failed to create {}", dir.display()))?;
        Ok(Self { dir })
    }

    /// Returns the file that the runner must write.
    pub(super) fn path(&self) -> PathBuf {
        self.dir.join("junit.xml")
    }

    /// Returns the outcomes after the runner has ended. A missing or invalid report is a failure.
    pub(super) fn read(self, runner: Result<()>) -> Vec<Outcome> {
        match fs::read_to_string(self.path()).map_err(Into::into).and_then(|xml| parse(&xml)) {
            Ok(outcomes) => reconcile(outcomes, runner),
            Err(error) => {
                reconcile(Vec::new(), runner.and(Err(error.context("failed to read a test report"))))
            }
        }
    }
}

impl Drop for Report {
    fn drop(&mut self) {
        // A leftover report only wastes space.
        let _ = removal::remove(&self.dir);
    }
}

fn parse(xml: &str) -> Result<Vec<Outcome>> {
    let document = Document::parse(xml)?;
    Ok(document.descendants().filter(|node| node.has_tag_name("testcase")).map(outcome).collect())
}

fn outcome(case: Node<'_, '_>) -> Outcome {
    let child = |tag: &str| case.children().find(|node| node.has_tag_name(tag));
    if let Some(failure) = child("failure").or_else(|| child("error")) {
        let name = ["classname", "name"].map(|key| case.attribute(key).unwrap_or_default()).join(" ");
        // A CI service may retain only the end of the output, which lacks the runner's own report.
        let description = cause(failure).fold(name, |text, line| format!("{text}\n  {line:.CAUSE_COLUMNS$}"));
        return Outcome::Failed { description };
    }
    let declared = child("skipped").map(|node| node.attribute("message").unwrap_or("no reason given"));
    // A running Rust test cannot declare itself skipped, so `harness::skip` prints the reason.
    let printed = || child("system-err")?.text()?.split_once(harness::SKIP_PREFIX)?.1.lines().next();
    declared.or_else(printed).map_or(Outcome::Passed, |reason| Outcome::Skipped { reason: reason.to_owned() })
}

/// Returns the first lines of a failure's message. nextest continues the message in the element's text.
fn cause<'a>(failure: Node<'a, '_>) -> impl Iterator<Item = &'a str> {
    let message = failure.attribute("message").unwrap_or_default();
    failure.text().filter(|text| text.starts_with(message)).unwrap_or(message).lines().take(CAUSE_LINES)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_test_has_one_outcome() {
        let failed = Outcome::Failed { description: "file test".into() };
        let explained = Outcome::Failed { description: "file test\n  failed\n  why".into() };
        let skipped = Outcome::Skipped { reason: "needs root".into() };
        let printed =
            format!("<system-err>log\n{0}needs root\n{0}again\n</system-err>", harness::SKIP_PREFIX);
        for (content, expected) in [
            ("<system-err>log</system-err>", Outcome::Passed),
            ("<skipped message='needs root'/>", skipped.clone()),
            (&printed, skipped),
            ("<error/>", failed.clone()),
            ("<failure message='failed&#10;why'>traceback</failure>", explained.clone()),
            ("<failure message='failed'>failed\nwhy</failure>", explained),
            (&format!("{printed}<failure/>"), failed),
        ] {
            let xml =
                format!("<testsuite><testcase classname='file' name='test'>{content}</testcase></testsuite>");
            assert_eq!(parse(&xml).unwrap(), [expected], "{content}");
        }
    }

    #[test]
    fn a_missing_report_is_a_failure() {
        let report = Report::new(&Workspace::load().unwrap()).unwrap();
        assert!(matches!(report.read(Ok(()))[..], [Outcome::Failed { .. }]));
    }
}
