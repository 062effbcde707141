//! Checks the history of the maintenance jobs, in which the order of the lines is the order of the events.
//!
//! A step writes `RUN JOB STEP NODE VERSION EVENT`, where the event is `start`, `done`, `failed` or `no-files`. An operator writes
//! `RUN JOB ! EVENT`, and the state and the reason that the cluster has reported follow the event `end`. The event
//! `reboot NODE` belongs to no run, and separates the records of two boots.

use std::collections::{BTreeMap, BTreeSet};

/// A job of `jobs.toml`.
#[derive(Debug)]
pub(super) struct Job {
    pub(super) name: &'static str,
    /// The setups, outermost first.
    pub(super) setups: &'static [Setup],
    /// The step that must have finished on each node that a successful run has not skipped. Not set if the run has only one node.
    last_on_all: Option<&'static str>,
    /// True if the setups remain in effect when their node reboots.
    survives_reboot: bool,
}

#[derive(Debug)]
pub(super) struct Setup {
    pub(super) name: &'static str,
    cleanup: &'static str,
    /// The steps that rely on the setup.
    scope: &'static [&'static str],
}

pub(super) const JOBS: [Job; 3] = [
    Job {
        name: "backup",
        setups: &[
            Setup { name: "stop", cleanup: "start", scope: &["mount", "dump", "audit"] },
            Setup { name: "mount", cleanup: "unmount", scope: &["dump"] },
        ],
        last_on_all: None,
        survives_reboot: false,
    },
    Job {
        name: "rolling",
        setups: &[
            Setup { name: "silence", cleanup: "unsilence", scope: &["drain", "restart"] },
            Setup { name: "drain", cleanup: "undrain", scope: &["restart"] },
        ],
        last_on_all: Some("check"),
        survives_reboot: true,
    },
    Job {
        name: "fleet",
        setups: &[Setup { name: "freeze", cleanup: "thaw", scope: &["migrate", "switch"] }],
        last_on_all: Some("switch"),
        survives_reboot: false,
    },
];

const NODES: [&str; 3] = ["n1", "n2", "n3"];

/// The category of the runs that have failed because a reboot ended their setup.
pub(super) const REBOOT_FAILURES: &str = "failures after a reboot";

/// The events that a suite must contain, in the order of its summary.
const CATEGORIES: [&str; 24] = [
    "runs",
    "cleanups",
    "cancels with a cleanup",
    "timeouts with a cleanup",
    "forced cancels",
    "reported setups",
    "resumes",
    "resumes from a step",
    "changes of a run's definition",
    "restarts",
    "worker steps",
    "worker cleanups",
    "killed workers",
    "steps on all nodes",
    "nodes in turn after a sleep",
    "workspace steps",
    "detected losses of a workspace",
    "approved steps",
    "drains",
    "failures at a drain's deadline",
    "setups ended by a reboot",
    REBOOT_FAILURES,
    "cleanups on a full node",
    "configuration changes",
];

/// The result of the checker.
#[derive(Debug, Default)]
pub(crate) struct Report {
    pub(crate) violations: Vec<String>,
    /// The runs that have succeeded.
    pub(super) succeeded: Vec<String>,
    counts: BTreeMap<&'static str, usize>,
}

impl Report {
    /// Returns the categories that have never occurred.
    pub(super) fn missing(&self) -> impl Iterator<Item = &'static str> {
        CATEGORIES.into_iter().filter(|category| !self.counts.contains_key(category))
    }

    /// Lists the count of each category.
    pub(crate) fn summary(&self) -> String {
        CATEGORIES
            .map(|category| format!("{} {category}", self.counts.get(category).unwrap_or(&0)))
            .join(", ")
    }

    fn count(&mut self, category: &'static str, has_occurred: bool) {
        if has_occurred {
            *self.counts.entry(category).or_default() += 1;
        }
    }
}

/// The effects of a run so far. Each set contains pairs of a step and a node.
#[derive(Debug, Default)]
struct Run<'a> {
    /// The setups that have started, and whose cleanups have not succeeded since.
    in_effect: BTreeSet<(&'a str, &'a str)>,
    /// The setups that have succeeded, and whose cleanups have not started since.
    established: BTreeSet<(&'a str, &'a str)>,
    /// The established setups that a reboot has ended.
    lost: BTreeSet<(&'a str, &'a str)>,
    /// True if a step has relied on a lost setup of another node, and no setup has been repeated since. That is permitted until the
    /// leader learns of the reboot, but the run must not succeed.
    has_relied_on_lost: bool,
    /// The node whose slots another task occupies.
    full: Option<&'a str>,
    done: BTreeSet<(&'a str, &'a str)>,
    version: Option<&'a str>,
    may_change_version: bool,
    is_approved: bool,
    /// True if an operator has tried to skip the cleanups.
    is_forced: bool,
    /// True if a cleanup has succeeded in the current round.
    has_cleaned_up: bool,
    /// True if the end of the run is its latest event.
    has_ended: bool,
}

/// A broken rule, and a description of the breach.
type Violation = (&'static str, String);

/// Checks a history. `notices` are the messages that a notification target has accepted.
pub(crate) fn check(history: &str, notices: &str) -> Report {
    let (mut report, mut runs) = (Report::default(), BTreeMap::<&str, Run<'_>>::new());
    for (place, line) in history.lines().enumerate() {
        let words: Vec<_> = line.splitn(6, ' ').collect();
        let job = JOBS.iter().find(|job| words.get(1) == Some(&job.name));
        let checked = match (job, &words[..]) {
            (_, [_, _, "!", "reboot", node]) => {
                runs.values_mut().for_each(|run| run.reboot(node, &mut report));
                Ok(())
            }
            (None, [.., event @ ("configured" | "killed")]) => {
                report.count("configuration changes", *event == "configured");
                report.count("killed workers", *event == "killed");
                Ok(())
            }
            (Some(job), [id, _, "!", "end", state, note]) => {
                report.succeeded.extend((*state == "succeeded").then(|| (*id).to_owned()));
                runs.entry(id).or_default().end(job, state, note, notices.contains(id), &mut report)
            }
            (Some(_), [id, _, "!", event, options @ ..]) => {
                runs.entry(id).or_default().operate(event, options.first().copied(), &mut report);
                Ok(())
            }
            (Some(job), [id, _, step, node, version, event]) => {
                runs.entry(id).or_default().step(job, (step, node), version, event, &mut report)
            }
            _ => Err(("Malformed", "unknown record".to_owned())),
        };
        if let Err((rule, text)) = checked {
            report
                .violations
                .push(format!("{rule}: {text}: line {} of the maintenance history: {line}", place + 1));
        }
    }
    for (id, run) in &runs {
        report.count("runs", true);
        report
            .violations
            .extend((!run.has_ended).then(|| format!("Unfinished: run {id} has no final state")));
    }
    report
}

impl<'a> Run<'a> {
    fn reboot(&mut self, node: &str, report: &mut Report) {
        for setup in JOBS.iter().filter(|job| !job.survives_reboot).flat_map(|job| job.setups) {
            let lost = self.established.iter().find(|it| it.0 == setup.name && it.1 == node).copied();
            report.count("setups ended by a reboot", lost.is_some_and(|lost| self.lost.insert(lost)));
        }
    }

    fn operate(&mut self, event: &str, option: Option<&'a str>, report: &mut Report) {
        if event == "full" {
            self.full = option;
        }
        self.is_approved |= event == "approve";
        self.is_forced |= event == "force";
        self.has_ended &= event != "resume";
        self.may_change_version |= option == Some("--current-definition");
        report.count("drains", event == "drain");
        report.count("resumes", event == "resume");
        report.count("resumes from a step", option == Some("--from"));
        report.count("restarts", option == Some("--start-over"));
    }

    fn step(
        &mut self,
        job: &Job,
        (step, node): (&'a str, &'a str),
        version: &'a str,
        event: &str,
        report: &mut Report,
    ) -> Result<(), Violation> {
        let (is_start, is_done) = (event == "start", event == "done");
        let is_elsewhere = job.name != "fleet" && self.in_effect.iter().any(|(_, other)| *other != node);
        let undone = job.setups.iter().find(|setup| setup.cleanup == step);
        if let Some(setup) = undone {
            self.established.remove(&(setup.name, node));
            self.lost.remove(&(setup.name, node));
            self.in_effect.retain(|effect| !is_done || *effect != (setup.name, node));
            self.has_cleaned_up |= is_done;
        } else if job.setups.iter().any(|setup| setup.name == step) {
            self.in_effect.insert((step, node));
            if is_done {
                self.established.insert((step, node));
                self.lost.remove(&(step, node));
                self.has_relied_on_lost = false;
            }
            // The approval follows the setup, so it is needed again.
            self.is_approved = false;
        }
        self.done.extend(is_done.then_some((step, node)));
        let has_changed = self.version.replace(version).is_some_and(|known| known != version);
        let may_change = if has_changed { std::mem::take(&mut self.may_change_version) } else { true };
        report.count("changes of a run's definition", has_changed);
        report.count("cleanups", is_done && undone.is_some());
        let needs_slot = undone.is_some() && step != "unsilence";
        report.count("cleanups on a full node", is_done && needs_slot && self.full == Some(node));
        report.count("worker steps", is_start && ["silence", "migrate"].contains(&step));
        report.count("worker cleanups", is_done && step == "unsilence");
        report.count("steps on all nodes", is_start && ["freeze", "switch"].contains(&step));
        report.count("nodes in turn after a sleep", is_done && step == "check");
        report.count("workspace steps", is_start && job.name == "backup");
        report.count("approved steps", is_start && step == "switch");

        // A step of the fleet relies on its setup on all nodes.
        let nodes = if job.name == "fleet" { &NODES[..] } else { &[node] };
        let is_missing =
            |setup: &&Setup| nodes.iter().any(|node| !self.established.contains(&(setup.name, node)));
        if let Some(setup) = job.setups.iter().filter(|setup| setup.scope.contains(&step)).find(is_missing) {
            return Err((
                "WithoutSetup",
                format!("{step} runs before {} or after it was undone", setup.name),
            ));
        }
        let relies_on = |name: &str| job.setups.iter().any(|it| it.name == name && it.scope.contains(&step));
        let lost: Vec<_> =
            self.lost.iter().filter(|(setup, _)| relies_on(setup)).map(|(_, on)| *on).collect();
        self.has_relied_on_lost |= !lost.is_empty();
        let rules = [
            (lost.contains(&node), "AfterReboot", "the step relies on a setup from an earlier boot"),
            (event == "no-files", "WithoutFiles", "the step lacks the files of an earlier step"),
            (self.has_ended, "AfterEnd", "the step runs after its run has finished"),
            (is_elsewhere, "WrongNode", "a setup is in effect on another node"),
            (!may_change, "WrongDefinition", "the run has not kept its definition"),
            (is_start && step == "switch" && !self.is_approved, "Unapproved", "the step has no approval"),
        ];
        rules
            .into_iter()
            .find(|(is_broken, ..)| *is_broken)
            .map_or(Ok(()), |(_, rule, text)| Err((rule, text.to_owned())))
    }

    /// Checks the end of a round. `note` is `?` if the run was purged before its reason was read.
    fn end(
        &mut self,
        job: &Job,
        state: &str,
        note: &str,
        is_notified: bool,
        report: &mut Report,
    ) -> Result<(), Violation> {
        let is_undone = std::mem::take(&mut self.has_cleaned_up) && self.in_effect.is_empty();
        self.has_ended = true;
        self.full = None;
        report.count("failures at a drain's deadline", note.contains("was drained while step"));
        report.count(REBOOT_FAILURES, note.contains("rebooted while step"));
        report.count("cancels with a cleanup", state == "cancelled" && is_undone);
        report.count("timeouts with a cleanup", state == "timed_out" && is_undone);
        report.count("forced cancels", state == "cancelled" && !self.in_effect.is_empty());
        report.count("reported setups", !self.in_effect.is_empty());
        report.count("detected losses of a workspace", note.contains("workspace no longer exists"));
        if state == "succeeded" && self.has_relied_on_lost {
            return Err(("FalseSuccess", "a step has relied on a setup that a reboot had ended".to_owned()));
        }
        for (setup, node) in &self.in_effect {
            let is_named = note == "?" || note.contains(&format!("step {setup} was not undone"));
            let is_reported = match state {
                "failed" | "timed_out" => is_named && is_notified,
                "cancelled" => is_named && self.is_forced,
                _ => false,
            };
            if !is_reported {
                return Err(("NotUndone", format!("{setup} on {node} is neither undone nor reported")));
            }
        }
        let last = job.last_on_all.filter(|_| state == "succeeded" && note != "?");
        let is_left_out =
            |node: &&str| last.is_some_and(|last| !self.done.contains(&(last, node))) && !note.contains(node);
        NODES
            .into_iter()
            .find(is_left_out)
            .map_or(Ok(()), |node| Err(("NodeLeftOut", format!("{node} was skipped silently"))))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each run with its job and its events. `STEP@NODE` starts and finishes a step, and a suffix selects one event.
    const VALID: [(&str, &str); 3] = [
        (
            "B backup",
            "fetch@n1 stop@n1 mount@n1 dump@n1+start unmount@n1 start@n1+failed !end_failed_step_stop_was_not_undone \
             !resume_--current-definition start@n1 stop@n1 mount@n1 dump@n1 unmount@n1 start@n1 upload@n1 !end_succeeded_",
        ),
        (
            "R rolling",
            "silence@n1 drain@n1 restart@n1 undrain@n1 unsilence@n1 check@n1 silence@n3 drain@n3 restart@n3 undrain@n3 \
             unsilence@n3 check@n3 !end_succeeded_skipped_n2",
        ),
        (
            "F fleet",
            "freeze@n1 freeze@n2 freeze@n3 migrate@- !approve switch@n1+start !force !end_cancelled_step_freeze_was_not_undone",
        ),
    ];

    fn history(from: &str, to: &str) -> String {
        let line = |run: &str, event: &str| match (event.strip_prefix('!'), event.split_once('+')) {
            (Some(event), _) => format!("{run} ! {}\n", event.replace('_', " ")),
            (_, Some((step, event))) => format!("{run} {} 0 {event}\n", step.replace('@', " ")),
            _ => format!("{run} {0} 0 start\n{run} {0} 0 done\n", event.replace('@', " ")),
        };
        VALID
            .map(|(run, events)| {
                events.replace(from, to).split(' ').map(|it| line(run, it)).collect::<String>()
            })
            .concat()
    }

    /// Returns a history in which n1 reboots while the other nodes switch.
    fn rebooted_fleet(end: &str) -> String {
        let rest = format!("switch@n1 !reboot_n1 switch@n2 switch@n3 thaw@n1 thaw@n2 thaw@n3 {end}");
        history("switch@n1+start !force !end_cancelled_step_freeze_was_not_undone", &rest)
    }

    #[test]
    fn a_reboot_is_harmless_unless_a_run_continues_on_its_lost_setup() {
        let repeated = "!end_failed_ !resume freeze@n1 freeze@n2 freeze@n3 !approve switch@n2 thaw@n1 thaw@n2 thaw@n3 \
            !end_succeeded_";
        for history in [
            history("drain@n1 restart@n1", "drain@n1 !reboot_n1 restart@n1"),
            history("mount@n1 dump@n1 ", "mount@n1 !reboot_n2 dump@n1 "),
            history("dump@n1+start", "dump@n1+start !reboot_n1"),
            rebooted_fleet(repeated),
        ] {
            assert_eq!(check(&history, "B").violations, [""; 0]);
        }
    }

    #[test]
    fn planted_violations_are_detected() {
        let valid = history("?", "?");
        let report = check(&valid, "B");
        assert_eq!(report.violations, [""; 0]);
        assert!(
            report.missing().any(|it| it == "timeouts with a cleanup")
                && !report.missing().any(|it| it == "forced cancels")
        );
        for (rule, history, notices) in [
            ("NotUndone", valid.clone(), ""),
            ("NotUndone", history("step_stop_was_not_undone", "step_dump_failed"), "B"),
            ("NotUndone", history("start@n1 upload", "upload"), "B"),
            ("NotUndone", history("!force ", ""), "B"),
            ("NotUndone", history("unsilence@n3", "unsilence@n3+start"), "B"),
            ("WithoutSetup", history("start@n1 stop@n1", "start@n1"), "B"),
            (
                "WithoutSetup",
                history("dump@n1 unmount@n1", "dump@n1+start unmount@n1+start dump@n1+done"),
                "B",
            ),
            ("WithoutSetup", history("freeze@n3 migrate", "freeze@n3 thaw@n2+start migrate"), "B"),
            ("AfterReboot", history("mount@n1 dump@n1 ", "mount@n1 !reboot_n1 dump@n1 "), "B"),
            ("AfterReboot", history("!approve", "!approve !reboot_n1"), "B"),
            ("FalseSuccess", rebooted_fleet("!end_succeeded_"), "B"),
            ("FalseSuccess", rebooted_fleet("!end_failed_ !resume !end_succeeded_"), "B"),
            ("WithoutFiles", history("upload@n1", "upload@n1+no-files"), "B"),
            ("WrongNode", history("unsilence@n1 check@n1", "check@n1"), "B"),
            ("WrongNode", history("dump@n1 unmount@n1", "dump@n1 unmount@n2"), "B"),
            ("NodeLeftOut", history("skipped_n2", ""), "B"),
            ("Unapproved", history("!approve ", ""), "B"),
            ("AfterEnd", history("skipped_n2", "skipped_n2 check@n2"), "B"),
            ("Unfinished", history(" !end_succeeded_skipped_n2", ""), "B"),
            ("WrongDefinition", valid.replace("check n3 0", "check n3 1"), "B"),
        ] {
            let violations = check(&history, notices).violations;
            assert!(violations.iter().any(|text| text.starts_with(rule)), "{rule}: {violations:?}");
        }
    }
}
