//! Keeps schedules in step with the code of applications.
//!
//! A schedule's record names the application that has declared it. Once the workers of that application omit
//! the schedule, it is reported, and paused if [the evidence](crate::evidence) suffices. Declaring it again
//! ends that pause, but never an operator's.
//!
//! A schedule is reviewed before each of its ticks, so that a rename neither repeats nor drops a tick. A
//! background scan finds the changes between ticks. An omitted schedule keeps running until all added ones are
//! in effect, or one that differs only in its name. See [`crate::renames`] for the ticks in the meantime.

use std::collections::BTreeSet;

use clock::Instant;
use proto::finding::{Finding, finding};
use proto::level::Feature;
use proto::schedule::ScheduleName;
use proto::worker::AppDeclaration;
use task_engine::{Control, Engine, Now};
use task_store::{Declaration, Schedule};

use crate::evidence::{self, Evidence, Omission, Successor};
use crate::stalls::{SCAN_PAUSE, SCHEDULES_PER_TICK, waiting_runs};
use crate::{Loaded, Schedules};

/// Number of undeclared schedules that the status names. `taskd schedule list` shows all.
const DESCRIBED_MAX: usize = 3;

/// Upper bound on the size of a stored [`Declaration`] without its texts.
const DECLARATION_BYTES: usize = 140;

/// The state of the background scan.
#[derive(Debug, Default)]
pub(crate) struct Declarations {
    /// The schedules that were undeclared when they were last examined.
    undeclared: BTreeSet<ScheduleName>,
    /// The schedule that was examined last; `None` between two scans.
    cursor: Option<ScheduleName>,
    next_scan: Instant,
}

impl Declarations {
    /// Discards the state of a schedule that is removed or replaced.
    pub(crate) fn remove(&mut self, name: &ScheduleName) {
        self.undeclared.remove(name);
    }
}

/// A change that a schedule's record needs.
#[derive(Debug)]
enum Action {
    /// Store the declaration, which also ends an automatic pause.
    Declare(Declaration),
    /// Record that an SDK without declarations has applied the schedule too.
    Share,
    Pause,
}

impl Schedules {
    /// Examines the next schedules, and marks those as due whose records have to change.
    pub fn scan_declarations(&mut self, engine: &Engine, now: Now) {
        if now.at < self.declarations.next_scan {
            return;
        }
        let all = engine.db().schedules_after(self.declarations.cursor.as_ref());
        let batch: Vec<_> = all.take(SCHEDULES_PER_TICK).collect();
        self.declarations.cursor = batch.get(SCHEDULES_PER_TICK - 1).map(|last| last.name().clone());
        if self.declarations.cursor.is_none() {
            self.declarations.next_scan = now.at + SCAN_PAUSE;
        }
        for schedule in batch {
            if self.examine(engine, now, schedule).is_some() {
                self.due.insert(schedule.key());
            }
        }
    }

    /// Stores a schedule's declaration, and pauses or resumes the schedule accordingly.
    pub(crate) fn review_declaration(
        &mut self,
        engine: &mut Control<'_>,
        now: Now,
        key: u128,
        room: &mut u64,
    ) {
        let Some(schedule) = engine.db().schedule_at(key) else { return };
        match self.examine(engine, now, schedule) {
            None => {}
            Some(Action::Declare(declaration)) => {
                let Declaration { app, entry_point, digest, .. } = &declaration;
                let bytes = DECLARATION_BYTES + app.len() + entry_point.len() + digest.len();
                // In a full log, the next scan tries again.
                if schedule.declaration.is_none() && engine.admit_definition(room, bytes as u64).is_err() {
                    return;
                }
                self.end_automatic_pause(engine, now, key);
                let declaration = Declaration { is_staged: self.is_staged(key), ..declaration };
                engine.change_schedule(key, |schedule| schedule.declaration = Some(Box::new(declaration)));
            }
            Some(Action::Share) => set_exclusive(engine, key, false),
            Some(Action::Pause) => {
                let name = schedule.name();
                tracing::warn!(target: "dispatcher::schedules", schedule = %name, "paused an undeclared schedule");
                // Unlike an operator's pause, this drops a due tick: the renamed schedule runs it.
                engine.change_schedule(key, |schedule| {
                    schedule.paused = true;
                    schedule.declaration.iter_mut().for_each(|stored| stored.has_paused = true);
                });
                self.arm(engine, now, key);
            }
        }
    }

    /// Reviews a schedule that a request has applied. `is_new` is true if the request has created it.
    pub(crate) fn review_applied(
        &mut self,
        engine: &mut Control<'_>,
        now: Now,
        key: u128,
        is_new: bool,
        room: &mut u64,
    ) {
        let Some(schedule) = engine.db().schedule_at(key) else { return };
        let is_declared = matches!(evidence::about(engine, now, schedule), Evidence::Declared(_));
        if is_new && is_declared {
            self.stage(engine, now, key);
        } else if is_new {
            self.expect_declaration(engine, now, schedule);
        }
        if let Some(loaded) = self.loaded.get_mut(&key) {
            if !is_new {
                loaded.reapplied_at = Some(now.at);
            }
            if !is_declared {
                loaded.applied_at = Some(now.at);
            }
        }
        if is_declared {
            self.review_declaration(engine, now, key, room);
        }
        let Some(stored) = engine.db().schedule_at(key).and_then(|it| it.declaration.as_ref()) else {
            return;
        };
        let is_exclusive = is_declared && (is_new || stored.is_exclusive);
        if is_exclusive != stored.is_exclusive {
            set_exclusive(engine, key, is_exclusive);
        }
    }

    /// Resumes a schedule that was paused because it was undeclared. Returns false for any other schedule.
    pub(crate) fn end_automatic_pause(&mut self, engine: &mut Control<'_>, now: Now, key: u128) -> bool {
        let Some(schedule) = engine.db().schedule_at(key).filter(|it| it.is_paused_automatically()) else {
            return false;
        };
        tracing::info!(target: "dispatcher::schedules", schedule = %schedule.name(), "resumed a redeclared schedule");
        engine.change_schedule(key, |schedule| {
            schedule.set_paused(false);
            schedule.progress.skip_until(now.wall_ms);
        });
        self.mark_active(now, key);
        self.stage(engine, now, key);
        self.arm(engine, now, key);
        true
    }

    /// Records that a schedule runs no tick up to the current time, because it was added, replaced or resumed.
    pub(crate) fn mark_active(&mut self, now: Now, key: u128) {
        if let Some(loaded) = self.loaded.get_mut(&key) {
            loaded.active_since_ms = now.wall_ms;
        }
    }

    /// Updates what is known about a schedule, and returns the change that its record needs.
    fn examine(&mut self, engine: &Engine, now: Now, schedule: &Schedule) -> Option<Action> {
        if self.is_newly_shared(engine, schedule) {
            return Some(Action::Share);
        }
        let evidence = evidence::about(engine, now, schedule);
        if undeclared_app(schedule, &evidence).is_some() {
            self.declarations.undeclared.insert(schedule.name().clone());
        } else {
            self.declarations.undeclared.remove(schedule.name());
        }
        self.update_rename(engine, now, schedule.key(), &evidence);
        match evidence {
            Evidence::None => None,
            Evidence::Declared(app) => {
                if let Some(loaded) = self.loaded.get_mut(&schedule.key()) {
                    loaded.declared_at = Some(now.at);
                }
                let declaration = evidence::declaration_of(app?, schedule, self.is_staged(schedule.key()));
                (schedule.declaration.as_deref() != Some(&declaration))
                    .then_some(Action::Declare(declaration))
            }
            Evidence::Omitted(omission) => {
                let knows_workers = self.loaded.get(&schedule.key())?.knows_workers(engine, now);
                (knows_workers && self.is_obsolete(engine, now, schedule, &omission)).then_some(Action::Pause)
            }
        }
    }

    /// Returns true if a worker without a declaration has probably applied an exclusive schedule. A request does
    /// not name its worker, but workers apply their schedules shortly before or after they connect.
    fn is_newly_shared(&self, engine: &Engine, schedule: &Schedule) -> bool {
        let Some(stored) = schedule.declaration.as_ref().filter(|it| it.is_exclusive) else { return false };
        let Some(applied) = self.loaded.get(&schedule.key()).and_then(|it| it.reapplied_at) else {
            return false;
        };
        evidence::older_workers(engine, schedule, &stored.app)
            .any(|joined| joined.max(applied).since(joined.min(applied)) <= engine.workers().lease())
    }

    /// Returns true if the workers that the leader knows justify a pause.
    pub(crate) fn is_obsolete(
        &self,
        engine: &Engine,
        now: Now,
        schedule: &Schedule,
        omission: &Omission<'_>,
    ) -> bool {
        let Some(loaded) = self.loaded.get(&schedule.key()) else { return false };
        let Some(successor) = omission.successor.filter(|it| it.has_task) else { return false };
        // An older SDK can apply a schedule before its worker connects, and would not apply it again.
        let expects_worker =
            loaded.applied_at.is_some_and(|at| now.at.since(at) <= engine.workers().silence_max());
        may_pause(engine, schedule)
            && !expects_worker
            && !omission.has_older_worker
            && self.is_superseded(engine, schedule, successor.app, loaded.next_ms.unwrap_or(u64::MAX))
    }

    /// Returns true if the schedule that replaces `old`, if `app` has one, is in effect for a tick of `old`.
    fn is_superseded(&self, engine: &Engine, old: &Schedule, app: &AppDeclaration, tick_ms: u64) -> bool {
        // A missing schedule may be the replacement, unless another one is identical.
        self.are_all_in_effect(engine, app, tick_ms) || self.renamed(engine, old, app, tick_ms).is_some()
    }

    /// Returns an active schedule of `app` that differs from `old` only in its name.
    pub(crate) fn renamed<'a>(
        &self,
        engine: &'a Engine,
        old: &Schedule,
        app: &AppDeclaration,
        tick_ms: u64,
    ) -> Option<&'a Schedule> {
        let mut applied = app.schedules.iter().filter_map(|name| self.in_effect(engine, name, tick_ms));
        applied.find(|new| !new.paused && new.spec == old.spec)
    }

    pub(crate) fn are_all_in_effect(&self, engine: &Engine, app: &AppDeclaration, tick_ms: u64) -> bool {
        app.schedules.iter().all(|name| self.in_effect(engine, name, tick_ms).is_some())
    }

    /// Returns a schedule if it was applied or resumed before `tick_ms`.
    fn in_effect<'a>(&self, engine: &'a Engine, name: &ScheduleName, tick_ms: u64) -> Option<&'a Schedule> {
        let schedule = engine.db().schedule(name).filter(|it| !it.is_paused_automatically())?;
        (self.loaded.get(&schedule.key())?.active_since_ms < tick_ms).then_some(schedule)
    }

    /// Describes the first few undeclared schedules, and counts the others.
    pub fn undeclared_schedules(&self, engine: &Engine, now: Now) -> Vec<Finding> {
        let names = &self.declarations.undeclared;
        let first = names.iter().take(DESCRIBED_MAX).filter_map(|name| engine.db().schedule(name));
        let mut findings: Vec<_> = first
            .filter_map(|schedule| {
                let (state, hint) = describe(engine, now, schedule)?;
                Some(finding(format!("schedule {} is {state}", schedule.name()), Some(hint), None))
            })
            .collect();
        if let others @ 1.. = names.len().saturating_sub(DESCRIBED_MAX) {
            let schedules = if others == 1 { "schedule is" } else { "schedules are" };
            let hint = "see taskd schedule list".to_owned();
            findings.push(finding(format!("{others} more {schedules} no longer declared"), Some(hint), None));
        }
        findings
    }
}

impl Loaded {
    /// Returns true if every worker that declares the schedule has had time to reach this leader.
    pub(crate) fn knows_workers(&self, engine: &Engine, now: Now) -> bool {
        // A worker that was not seen in this period of service may still be waiting for the previous leader.
        let serving = engine.fences().serving_for(now);
        let was_declared = self.declared_at.is_some_and(|at| now.at.since(at) <= serving);
        let workers = engine.workers();
        serving > if was_declared { workers.silence_max() } else { workers.lease() }
    }
}

/// Returns true if the schedule is active, and would be paused if it were undeclared.
pub(crate) fn may_pause(engine: &Engine, schedule: &Schedule) -> bool {
    !schedule.paused
        && !schedule.configured
        && schedule.declaration.as_ref().is_some_and(|stored| stored.may_pause)
        && engine.has_feature(Feature::UndeclaredSchedules)
}

fn set_exclusive(engine: &mut Control<'_>, key: u128, is_exclusive: bool) {
    engine.change_schedule(key, |schedule| {
        schedule.declaration.iter_mut().for_each(|stored| stored.is_exclusive = is_exclusive);
    });
}

/// Returns the description of an undeclared schedule as one sentence, and `None` for any other schedule.
pub(crate) fn undeclared_message(engine: &Engine, now: Now, schedule: &Schedule) -> Option<String> {
    describe(engine, now, schedule).map(|(state, hint)| format!("{state}; hint: {hint}"))
}

/// Returns the application that no longer declares a schedule. An operator's pause ends the report.
fn undeclared_app<'a>(schedule: &'a Schedule, evidence: &Evidence<'a>) -> Option<&'a str> {
    match evidence {
        _ if schedule.is_paused_automatically() => schedule.declaration.as_ref().map(|stored| &*stored.app),
        Evidence::Omitted(omission) if !schedule.paused => Some(omission.app),
        _ => None,
    }
}

/// Returns the state of an undeclared schedule, and a hint.
fn describe(engine: &Engine, now: Now, schedule: &Schedule) -> Option<(String, String)> {
    let evidence = evidence::about(engine, now, schedule);
    let app = undeclared_app(schedule, &evidence)?.escape_debug();
    let name = schedule.name();
    let cancel =
        waiting_runs(engine, name).next().map(|_| format!("taskd task cancel --schedule {name} and "));
    let remove = format!("if it is obsolete, run {}taskd schedule remove {name}", cancel.unwrap_or_default());
    if schedule.paused {
        let hint = format!("{remove}; to keep it running, run taskd schedule resume {name}");
        return Some((format!("paused because the app {app} no longer declares it"), hint));
    }
    let doubt = match evidence {
        Evidence::Omitted(Omission { has_older_worker: true, .. }) => " (workers with an older SDK may)",
        Evidence::Omitted(Omission { successor: Some(Successor { has_task: false, .. }), .. }) => {
            " or defines its task"
        }
        _ => "",
    };
    Some((format!("still active, but no connected worker of the app {app} declares it{doubt}"), remove))
}
