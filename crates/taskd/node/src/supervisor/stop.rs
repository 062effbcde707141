//! The shutdown sequence: its order, each component's share of the deadline, and aborting components that are late.

use std::time::Duration;

use tokio_util::sync::CancellationToken;

use super::slot::Slot;
use super::watchdog::Wedge;
use super::{
    APPLICATION_SHARE, DISPATCHER_BY, DeferredStop, EXTENDED_BY, GRACEFUL_SHARE, KEEPER_BY, Part, QUORUM_BY,
    RUNNER_BY, Returned, StopCause, StopReport, Stopping, Supervisor, VIPS_BY,
};
use crate::application::Application;
use crate::config::OnStop;
use crate::links;

impl Supervisor {
    /// Begins the requested stop. With [`OnStop::Drain`], first waits for the running tasks to finish.
    pub(super) fn stop_requested(&mut self, on_stop: OnStop) {
        match (on_stop, &self.runner) {
            (OnStop::Drain, Slot::Running(runner)) => {
                let within = self.options.settings.drain_within;
                tracing::info!(
                    ?within,
                    "draining: this node accepts no new tasks and will stop when its running tasks finish"
                );
                runner.handle().close();
                self.application.iter().for_each(Application::drain);
                self.draining = Some(self.clock.now() + within);
            }
            (OnStop::Kill | OnStop::Drain, _) => self.hand_over(false),
            (OnStop::Leave, _) => self.hand_over(true),
        }
    }

    /// Stops the node. A leader first lets its successor preload the task log, so that the cluster is only briefly without a
    /// leader. `leave` means that running tasks continue without this daemon.
    fn hand_over(&mut self, leave: bool) {
        if let Some(done) = self.stop_application() {
            self.watchdog.stopping(self.stop_within);
            if let Slot::Running(runner) = &self.runner {
                runner.handle().close();
            }
            self.awaiting_application = Some(DeferredStop { since: self.clock.now(), leave, done });
            return;
        }
        let leads = matches!(self.dispatcher, Slot::Running(_)) && self.options.settings.warm_standby;
        // After a slow application, the dispatcher needs the time that the successor would take.
        let has_time = self.application_took() < self.share(EXTENDED_BY);
        let view = self.published.borrow().view.clone().filter(|_| leads && has_time);
        let Some((node, address)) = view.and_then(|view| links::next_leader(&view, None)) else {
            return self.stop_as(StopCause::Requested, leave);
        };
        tracing::info!(%node, "waiting for the next leader to read the task log before stopping");
        self.watchdog.stopping(self.stop_within);
        self.close_runner(leave);
        let (peers, within, done) =
            (self.options.peers.clone(), self.share(EXTENDED_BY), CancellationToken::new());
        let read = done.clone().drop_guard();
        self.begin(Part::Background, "the next leader's standby", async move {
            let prepared = tokio::time::timeout(within, links::prepare(&peers, &address, within)).await;
            let late = |_| Err("timed out because of the shutdown deadline".to_owned());
            if let Err(why) = prepared.unwrap_or_else(late) {
                tracing::info!(%node, why, "{}", links::NO_STANDBY);
            }
            drop(read);
            Returned::BackgroundDone
        });
        self.handing = Some(DeferredStop { since: self.clock.now(), leave, done });
    }

    /// Begins to stop the application's functions, if they are running. The token is canceled afterwards.
    fn stop_application(&mut self) -> Option<CancellationToken> {
        let stopped = self.application.take()?.stop(self.share(APPLICATION_SHARE));
        let done = CancellationToken::new();
        let guard = done.clone().drop_guard();
        self.begin(Part::Background, "the application's shutdown", async move {
            let _guard = guard;
            Returned::ApplicationStopped { clean: stopped.await }
        });
        Some(done)
    }

    /// Continues the stop, with the remaining time, once the application's functions have stopped.
    pub(super) fn advance_application_stop(&mut self) {
        let has_failed = self.stopping.is_some();
        let Some(stop) = self.awaiting_application.take_if(|stop| has_failed || stop.done.is_cancelled())
        else {
            return;
        };
        // A suspend must not leave the components without time.
        self.stop_within -= self.clock.now().since(stop.since).min(self.share(RUNNER_BY));
        if !has_failed {
            self.hand_over(stop.leave);
        }
    }

    /// Returns the time for which the stop has waited for the application, or zero if there is none.
    fn application_took(&self) -> Duration {
        self.options.settings.stop_within - self.stop_within
    }

    /// Continues the stop when the next leader has read the task log, or has taken too long.
    pub(super) fn advance_handover(&mut self) {
        let Some(handing) = &self.handing else { return };
        let waits = matches!(self.dispatcher, Slot::Running(_))
            && !handing.done.is_cancelled()
            && self.clock.now() < handing.since + self.share(EXTENDED_BY);
        if !waits {
            let leave = handing.leave;
            self.stop_as(StopCause::Requested, leave);
        }
    }

    /// Terminates the running tasks after all if a second request specifies `Kill`. systemd sends both requests within a
    /// millisecond when the machine shuts down, in either order.
    pub(super) fn stop_leaving_tasks(&mut self, on_stop: OnStop) {
        if on_stop == OnStop::Kill {
            self.handing.iter_mut().chain(&mut self.awaiting_application).for_each(|stop| stop.leave = false);
            self.stopping.iter_mut().for_each(|stopping| stopping.leave = false);
        }
    }

    /// Makes the runner stop accepting work and notify the leader. With `leave`, the runner also requests that this node's tasks
    /// may run longer without a daemon. [`awaits_leader`](Self::awaits_leader) returns whether the response is still pending.
    fn close_runner(&self, leave: bool) {
        let Slot::Running(runner) = &self.runner else { return };
        if leave {
            runner.handle().prepare_to_leave(self.options.settings.restart_extension);
        } else {
            runner.handle().prepare_to_stop();
        }
    }

    /// Continues a draining stop once no task is running or the drain deadline has passed.
    pub(super) fn advance_drain(&mut self, on_stop: OnStop) {
        let Some(until) = self.draining else { return };
        if self.stopping.is_some() || self.awaiting_application.is_some() || self.handing.is_some() {
            return;
        }
        let runs = match &self.runner {
            Slot::Running(runner) => {
                let status = runner.handle().status();
                let status = status.borrow();
                status.running as usize + status.unacknowledged
            }
            _ => 0,
        };
        let runs = runs + self.application.as_ref().map_or(0, Application::running);
        if runs == 0 || on_stop != OnStop::Drain || self.clock.now() >= until {
            if runs > 0 {
                tracing::warn!(tasks = runs, "stopping with tasks still running");
            }
            self.hand_over(on_stop == OnStop::Leave);
        }
    }

    /// Stops the node without a request, because of `cause`. Running tasks continue without this daemon if `tasks.on_stop`
    /// permits it.
    pub(super) fn begin_stop(&mut self, cause: StopCause) {
        self.stop_as(cause, self.options.settings.on_stop == OnStop::Leave);
    }

    fn stop_as(&mut self, cause: StopCause, leave: bool) {
        if self.stopping.is_some() {
            return;
        }
        match &cause {
            StopCause::Requested => tracing::info!("stopping"),
            StopCause::Failed(why) => tracing::error!(%why, "stopping because of a failure"),
            StopCause::Refused(why) => {
                tracing::error!(%why, "stopping: this node cannot join the cluster")
            }
        }
        self.options.failpoints.record(self.clock.now(), || "stop".to_owned());
        self.watchdog.stopping(self.stop_within);
        self.options.stalls.supervisor.phase("Stopping", self.clock.now());
        if let Slot::Running(quorum) = &self.quorum {
            quorum.handle().set_ready(quorum::Readiness::NotReady { why: "the node is stopping".to_owned() });
        }
        self.stop_application();
        let handing = self.handing.take();
        let since = handing.as_ref().map_or_else(|| self.clock.now(), |handing| handing.since);
        self.stopping = Some(Stopping { since, cause, abandoned: Vec::new(), leave });
        self.close_runner(leave);
        if self.awaits_leader() {
            self.wake_when_parted();
        }
        if let Some((_, query)) = &self.coordination_query {
            query.abort();
        }
        // A quorum that is still starting holds nothing, so cancel its start immediately.
        if let Slot::Booting { cancel, .. } = &self.quorum {
            cancel.cancel();
        }
    }

    /// Takes the next step of the shutdown. The components stop in this order: dispatcher, runner, virtual IPs and failsafe mode,
    /// quorum, embedded coordination service.
    pub(super) fn advance_stop(&mut self) {
        if self.stopping.is_none() {
            return;
        }
        // This comes first, because the response may have to come from this node's own dispatcher.
        if self.awaits_leader() {
            return;
        }
        self.abort_if_late(Part::Dispatcher, DISPATCHER_BY);
        if !self.dispatcher.is_at_rest() {
            self.stop_dispatcher();
            return;
        }
        self.abort_if_late(Part::Runner, RUNNER_BY);
        self.stop_runner();
        if !self.runner.is_at_rest() {
            return;
        }
        self.stop_archive();
        self.abort_if_late(Part::Vips, VIPS_BY);
        self.stop_vips();
        self.stop_failsafe();
        if !self.vips.is_at_rest() || !self.failsafe.is_at_rest() {
            return;
        }
        self.abort_if_late(Part::Quorum, QUORUM_BY);
        self.stop_quorum();
        if !self.quorum.is_at_rest() {
            return;
        }
        self.abort_if_late(Part::Keeper, KEEPER_BY);
        self.stop_keeper();
    }

    /// Returns true while the stop waits for the leader's permission to let tasks run longer without a daemon, or for the local
    /// dispatcher to record the runner's shutdown report. A remote leader records that report while the runner stops.
    fn awaits_leader(&self) -> bool {
        let leaves = self.stopping.as_ref().is_some_and(|stopping| stopping.leave);
        let Slot::Running(runner) = &self.runner else { return false };
        let handle = runner.handle();
        let status = handle.status();
        let status = status.borrow();
        let extends = leaves && !status.extended && status.running > 0;
        let parts = self.leads() && !status.parted && status.grant.is_some();
        !handle.has_ended() && (extends || parts) && !self.remaining(EXTENDED_BY).is_zero()
    }

    /// Wakes the supervisor's loop as soon as a leader has recorded the runner's shutdown report.
    fn wake_when_parted(&mut self) {
        let Slot::Running(runner) = &self.runner else { return };
        let (mut status, within) = (runner.handle().status(), self.remaining(EXTENDED_BY));
        self.begin(Part::Background, "the runner's shutdown notification", async move {
            drop(tokio::time::timeout(within, status.wait_for(|status| status.parted)).await);
            Returned::BackgroundDone
        });
    }

    /// Returns true if this node's dispatcher can respond.
    fn leads(&self) -> bool {
        let published = self.published.borrow();
        let elected =
            published.view.as_ref().is_some_and(|view| matches!(view.role, quorum::Role::Elected(_)));
        elected && published.dispatcher.is_some()
    }

    /// Aborts a component that has not stopped after `percent` of the stop deadline. Parts of it may still be running, so the
    /// ZooKeeper session is left to expire instead of being closed.
    pub(super) fn abort_if_late(&mut self, part: Part, percent: u32) {
        if !self.remaining(percent).is_zero() {
            return;
        }
        let Some(stopping) = &self.stopping else { return };
        let (at_rest, abort): (bool, &dyn Fn()) = match part {
            Part::Keeper => (self.keeper.is_at_rest(), &|| self.keeper.abort()),
            Part::Runner => (self.runner.is_at_rest(), &|| self.runner.abort()),
            Part::Vips => (self.vips.is_at_rest(), &|| self.vips.abort()),
            Part::Quorum => (self.quorum.is_at_rest(), &|| self.quorum.abort()),
            Part::Dispatcher => (self.dispatcher.is_at_rest(), &|| self.dispatcher.abort()),
            Part::Failsafe | Part::Background => return,
        };
        if !at_rest && !stopping.abandoned.contains(&part.into_str()) {
            tracing::error!(part = part.into_str(), "component missed its shutdown deadline; aborting it");
            abort();
            self.abandon(part);
        }
    }

    /// Records that parts of a component may still be running. Keeps the ZooKeeper session open until the process exits, so that
    /// no other node takes over their work too early.
    pub(super) fn abandon(&mut self, part: Part) {
        if let Some(stopping) = &mut self.stopping {
            stopping.abandoned.push(part.into_str());
        }
        if let Slot::Running(quorum) = &self.quorum {
            quorum.handle().keep_session(format!("the {} did not stop cleanly", part.into_str()));
        }
    }

    /// Returns the timeout for a component's own stop: a little less than the time until the component is aborted, which happens
    /// after `percent` of the stop deadline.
    pub(super) fn stop_timeout(&self, percent: u32) -> Duration {
        self.remaining(percent) * GRACEFUL_SHARE / 100
    }

    /// Returns `percent` of the stop deadline.
    pub(super) fn share(&self, percent: u32) -> Duration {
        self.stop_within * percent / 100
    }

    /// Returns the time until `percent` of the stop deadline is used up.
    pub(super) fn remaining(&self, percent: u32) -> Duration {
        let used =
            self.stopping.as_ref().map_or(Duration::ZERO, |stopping| self.clock.now().since(stopping.since));
        self.share(percent).saturating_sub(used)
    }

    pub(super) fn finished(&mut self) -> Option<StopReport> {
        let done = self.dispatcher.is_at_rest()
            && matches!(self.runner, Slot::Done)
            && matches!(self.vips, Slot::Done)
            && matches!(self.quorum, Slot::Done)
            && matches!(self.keeper, Slot::Done)
            && self.transitions.is_empty();
        if !done {
            return None;
        }
        let mut stopping = self.stopping.take()?;
        // The application has leases of its own, so the session did not have to stay open for it.
        stopping.abandoned.extend(self.is_application_abandoned.then_some("application"));
        self.options.failpoints.record(self.clock.now(), || "stopped".to_owned());
        let took = self.application_took() + self.clock.now().since(stopping.since);
        // The open session may still own the leadership, and an application can outlive its node.
        if let Some(part) = leadership_holder(&stopping.abandoned) {
            self.watchdog.stop_failed(Wedge::Stop { at: format!("stopping the {part}"), took });
        }
        Some(StopReport { cause: stopping.cause, took, abandoned: stopping.abandoned })
    }
}

/// Returns the abandoned component that may have prevented the release of the leadership. A quorum that
/// follows another component in the list has kept its session open for that component.
fn leadership_holder(abandoned: &[&'static str]) -> Option<&'static str> {
    let dispatcher = abandoned.iter().find(|part| **part == Part::Dispatcher.into_str());
    let quorum = abandoned.first().filter(|part| **part == Part::Quorum.into_str());
    dispatcher.or(quorum).copied()
}
