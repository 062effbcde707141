//! Suspended workflows. One bug can suspend every workflow of a kind, so they are reported per kind.

use std::collections::BTreeMap;
use std::time::Duration;

use clock::Instant;
use proto::notify::{Event, Notice};
use proto::task::TaskSpec;
use task_engine::{Control, Engine, Now, last_end};
use task_store::Owner;

use crate::Notices;
use crate::routing::{Scope, new_notice, scope_of};

/// The name prefix of the suspension entries.
pub(crate) const PREFIX: &str = "suspended";

/// Number of unsuccessful attempts from which a suspension is reported. A crashed worker causes fewer.
const ATTEMPTS_MIN: u32 = 3;

/// Factor by which the number of suspended workflows has to grow before it is reported again.
const GROWTH: u64 = 10;

/// Time for which a kind must have no suspended workflow before that is reported.
const RECOVERY_HOLD: Duration = Duration::from_secs(60);

/// Upper bound on the reported kinds, because submitters choose the kinds.
const KINDS_MAX: usize = 1_000;

/// The reported kinds, each with the reported number and the time at which it was last seen with a suspended workflow.
#[derive(Debug, Default)]
pub(crate) struct Suspensions(BTreeMap<String, (u64, Option<Instant>)>);

impl Suspensions {
    pub(crate) fn recover(engine: &Engine) -> Self {
        let kinds = engine.db().entry_names(Owner::Failing).filter_map(|name| {
            let (PREFIX, kind) = name.split_once(' ')? else { return None };
            Some((
                kind.to_owned(),
                (engine.db().entry::<(u64, Option<String>)>(Owner::Failing, name)?.0, None),
            ))
        });
        Self(kinds.collect())
    }
}

impl Notices {
    /// Reports the kinds whose workflows have become suspended, or have all continued.
    pub(crate) fn check_suspensions(&mut self, engine: &mut Control<'_>, now: Now) {
        let reported = &mut self.suspensions.0;
        if self.routes.is_empty() {
            return reported.clear();
        }
        let mut begun = Vec::new();
        for (kind, count, decider) in engine.db().suspended_workflows().take(KINDS_MAX) {
            let known = reported.get_mut(kind).map_or(0, |(known, seen)| {
                *seen = Some(now.at);
                *known
            });
            if count >= known * GROWTH && decider.wasted_attempts() >= ATTEMPTS_MIN {
                let workflows = if count == 1 { "workflow is" } else { "workflows are" };
                let reason = format!("{count} {workflows} suspended; last result: {}", last_end(decider));
                let notice = new_notice(engine, Event::Failed, subject(kind), &reason);
                let notice = Notice { task: decider.step_of().map(|of| of.run), ..notice };
                begun.push((kind.to_owned(), count, scope_of(engine, decider), notice));
            }
        }
        let has_ended = |_: &String, (_, seen): &mut (u64, Option<Instant>)| {
            now.at.since(*seen.get_or_insert(now.at)) >= RECOVERY_HOLD
        };
        for (kind, _) in Vec::from_iter(reported.extract_if(.., has_ended)) {
            let name = format!("{PREFIX} {kind}");
            let schedule =
                engine.db().entry::<(u64, Option<String>)>(Owner::Failing, &name).and_then(|it| it.1);
            let mut spec = TaskSpec::new(&kind, Vec::new());
            spec.rules.get_or_insert_default().workflow = true;
            let scope = Scope::of(&spec, schedule.and_then(|name| name.parse().ok()).as_ref());
            let notice = new_notice(engine, Event::Recovered, subject(&kind), "no workflow is suspended");
            self.raise(engine, &notice, |route| scope.is_in(route));
            engine.remove_entry(Owner::Failing, &name);
        }
        for (kind, count, scope, notice) in begun {
            self.raise(engine, &notice, |route| scope.is_in(route));
            engine.put_entry(Owner::Failing, &format!("{PREFIX} {kind}"), &(count, &scope.schedule));
            self.suspensions.0.insert(kind, (count, Some(now.at)));
        }
    }
}

fn subject(kind: &str) -> String {
    format!("workflow {kind}")
}
