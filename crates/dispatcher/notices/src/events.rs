//! Turns events into notices.

use std::time::Duration;

use proto::notify::{Event, Notice};
use proto::task::TaskState;
use proto::{NodeId, TaskId};
use task_engine::{Control, span};
use task_store::{EventCursor, MissedTicks, Moved, Owner, TaskEvent};

use crate::Notices;
use crate::reasons::{outcome, step_names};
use crate::routing::{Scope, new_notice, scope_of, task_notice};

impl Notices {
    /// Returns the position up to which the controller has read events.
    pub const fn cursor(&self) -> EventCursor {
        self.cursor
    }

    /// Reads the new events. Finished tasks are reported later, by [`report_outcomes`](Self::report_outcomes).
    pub fn observe(&mut self, engine: &mut Control<'_>) {
        let events = engine.db().read_events(&mut self.cursor);
        if self.routes.is_empty() {
            return;
        }
        for event in Vec::from(events) {
            match event {
                TaskEvent::Moved(_, Moved { task, from: None, to, .. }) if !to.is_final() => {
                    self.report_late(engine, task, 0);
                    self.report_gate(engine, task);
                    self.watch_run_of(engine, task);
                }
                TaskEvent::Moved(_, Moved { task, to: TaskState::Running, .. }) => {
                    self.watch_duration(engine, task)
                }
                TaskEvent::Finished(id, _) => {
                    self.finished.push(id);
                    self.watch_run_of(engine, id);
                }
                TaskEvent::Output(id, tail) => self.report_output(engine, id, &tail),
                TaskEvent::TicksMissed(ticks) => self.report_missed(engine, *ticks),
                TaskEvent::ScheduleRemoved(name) => {
                    _ = engine.remove_entry(Owner::Failing, &format!("schedule {name}"))
                }
                _ => {}
            }
        }
    }

    /// Reports that a step of a job has begun to wait for an approval. The signals of workflows come from applications.
    fn report_gate(&mut self, engine: &mut Control<'_>, id: TaskId) {
        let Some(task) = engine.db().get(id).filter(|task| !task.state().is_final()) else { return };
        let Some(gate) = task.step_of().filter(|of| of.job.is_some()).and(task.gate()) else { return };
        let (Some(name), Some(run)) = (&gate.signal, engine.db().run_of(task)) else { return };
        let within = gate.wait_ms.map(|ms| format!(" within {}", span(Duration::from_millis(ms))));
        let reason = format!(
            "{} needs an approval{}: taskd task signal {id} {name}",
            step_names(&[task]),
            within.unwrap_or_default()
        );
        let scope = scope_of(engine, run);
        let notice = task_notice(engine, Event::Late, run, &scope, &reason);
        self.raise(engine, &Notice { is_approval: true, ..notice }, |route| scope.is_in(route));
    }

    fn report_missed(&mut self, engine: &mut Control<'_>, ticks: MissedTicks) {
        let MissedTicks { schedule, spec, event, count, task, reason } = ticks;
        let scope = Scope::of(&spec, Some(&schedule));
        let notice = new_notice(engine, event, scope.series().unwrap_or_default(), reason);
        let notice =
            Notice { count, task, schedule: scope.schedule.clone(), job: scope.job.clone(), ..notice };
        self.raise(engine, &notice, |route| scope.is_in(route));
    }

    /// Raises the notices for the tasks that have finished in this turn.
    pub fn report_outcomes(&mut self, engine: &mut Control<'_>) {
        self.observe(engine);
        self.outbox.begin_batch();
        for id in std::mem::take(&mut self.finished) {
            self.late.clear(id);
            self.overlong.clear(id);
            self.stalls.clear(id);
            let Some(task) = engine.db().get(id).filter(|task| task.step_of().is_none()) else { continue };
            let (scope, state) = (scope_of(engine, task), task.state());
            let is_routed = self.routes.values().any(|route| scope.is_in(route));
            // The note of a run whose cleanups were skipped names the setups that remain in effect.
            let is_unclean = task.run.as_ref().is_some_and(|run| run.skips_cleanup) && task.note.is_some();
            let has_failed = state.is_failure() || is_unclean;
            // A ping for a past tick would report a schedule as healthy whose regular runs fail.
            let has_succeeded =
                state == TaskState::Succeeded && !task.is_backfill() && !engine.db().is_superseded(task);
            if !is_routed || !has_failed && !has_succeeded {
                continue;
            }
            let event = if has_failed { Event::Failed } else { Event::Succeeded };
            let mut notice = task_notice(engine, event, task, &scope, "");
            notice.reason = outcome(engine, task, false);
            notice.output = engine.output_tail(id).filter(|_| state.is_failure());
            let detailed = Notice { reason: outcome(engine, task, true), ..notice.clone() };
            // The outcome of a past tick neither starts nor clears a series of failures.
            let series = scope.series().filter(|_| !task.is_backfill());
            let has_skipped_nodes =
                state == TaskState::Succeeded && scope.job.is_some() && task.note.is_some();
            self.raise(engine, &notice, |route| scope.is_in(route) && !route.output);
            self.raise(engine, &detailed, |route| scope.is_in(route) && route.output);
            if has_skipped_nodes {
                // Most targets do not subscribe to successes.
                self.raise(engine, &Notice { event: Event::Missed, ..notice.clone() }, |route| {
                    scope.is_in(route)
                });
            }
            match series {
                Some(series) if has_failed && !engine.db().has_entry(Owner::Failing, &series) => {
                    engine.put_entry(Owner::Failing, &series, &());
                }
                Some(series) if !has_failed && engine.remove_entry(Owner::Failing, &series) => {
                    let reason = "a run succeeded after the previous run had failed".to_owned();
                    self.raise(engine, &Notice { event: Event::Recovered, reason, ..notice }, |route| {
                        scope.is_in(route)
                    });
                }
                _ if !has_failed => self.report_stall_recovery(engine, id, &scope, notice),
                _ => {}
            }
        }
        self.outbox.end_batch(engine);
    }

    /// Reports that a successful command of a schedule has printed output.
    fn report_output(&mut self, engine: &mut Control<'_>, id: TaskId, tail: &str) {
        let Some(task) = engine.db().get(id).filter(|task| engine.origin_of(task).is_some()) else { return };
        let scope = scope_of(engine, task);
        let mut notice =
            task_notice(engine, Event::Output, task, &scope, "the command succeeded and printed output");
        notice.output = Some(tail.to_owned());
        self.raise(engine, &notice, |route| scope.is_in(route));
    }

    /// Reports that a node is lost for the given reason, or with `None` that it is responding, unless that was reported last.
    pub fn observe_node(&mut self, engine: &mut Control<'_>, node: &NodeId, loss: Option<&str>) {
        if self.routes.is_empty() {
            return;
        }
        let subject = format!("node {node}");
        let (event, reason) = match loss {
            Some(reason) if !engine.db().has_entry(Owner::Failing, &subject) => (Event::NodeLost, reason),
            None if engine.remove_entry(Owner::Failing, &subject) => {
                (Event::NodeReturned, "the node is responding again")
            }
            _ => return,
        };
        let notice = new_notice(engine, event, subject.clone(), reason);
        self.raise(engine, &Notice { node: Some(node.clone()), ..notice }, |_| true);
        if loss.is_some() {
            engine.put_entry(Owner::Failing, &subject, &());
        }
    }

    /// Records the holder of a virtual IP, and reports it if it differs from the one that was recorded before.
    pub fn observe_vip(
        &mut self,
        engine: &mut Control<'_>,
        service: String,
        holder: Option<NodeId>,
        reason: &str,
    ) {
        let known = engine.db().entry::<Option<NodeId>>(Owner::Vips, &service);
        // A new service has no holder at first, and its first assignment is not a move.
        if self.routes.is_empty() || known.clone().flatten() == holder {
            return;
        }
        if let Some(known) = known {
            let change = match (known, &holder) {
                (Some(from), Some(to)) => format!("moved from {from} to {to}"),
                (None, Some(to)) => format!("is now on {to}"),
                (_, None) => "is not on any node".to_owned(),
            };
            let reason = if reason.is_empty() { change } else { format!("{change}: {reason}") };
            let notice = new_notice(engine, Event::VipMoved, format!("virtual IP {service}"), &reason);
            self.raise(
                engine,
                &Notice { service: Some(service.clone()), node: holder.clone(), ..notice },
                |_| true,
            );
        }
        engine.put_entry(Owner::Vips, &service, &holder);
    }
}
