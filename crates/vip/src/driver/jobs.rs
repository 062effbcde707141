//! Background jobs of the loop: takes, releases, reports and operator commands.

use std::collections::BTreeSet;
use std::time::Duration;

use coord::Generation;
use proto::vip::{NodeReport, ServiceName};
use tokio::sync::oneshot;
use tokio::time;
use uuid::Uuid;

use super::Driver;
use crate::handle::OrderError;
use crate::holder::{Event, Taken, Ticket, WriteFailure};
use crate::net::{Address, Interface};
use crate::store::{Holder, Release, TakeError, TakeRequest, Taken as StoreTaken};

/// Upper bound on the operator commands in progress. Further commands are rejected, so that they do not accumulate while the
/// coordination service is unresponsive.
const COMMANDS_MAX: usize = 64;

/// Result of a task that ran in the background, so that the loop did not have to wait for it.
#[derive(Debug)]
pub(super) enum Job {
    /// Event for the state machine of this service.
    Core(ServiceName, Event),
    Taken(ServiceName, Ticket, Box<Result<(StoreTaken, clock::Instant), WriteFailure>>),
    /// The result of a request for promises, with the service and the tenure of each subject.
    Promised(Vec<(ServiceName, Ticket)>, promises::Promises),
    /// The machine's addresses and interfaces, or `None` if they could not be listed. The number is the count of interface
    /// changes when the listing began, so that an outdated list can be discarded.
    Looked(u64, Option<(Vec<Address>, Vec<Interface>)>),
    Watched(Option<crate::net::Watch>),
    /// The node's report was written, or the write failed.
    Reported(Result<Box<NodeReport>, String>),
    Ordered,
    Tried,
    /// Services that this session holds according to the coordination service, or `None` if they could not be listed.
    Audited(Generation, Option<BTreeSet<ServiceName>>),
    Disowned,
}

/// Returns the result of an acquisition that has failed for the reason `why`.
fn not_taken(service: &ServiceName, ticket: Ticket, why: &str) -> Job {
    Job::Taken(service.clone(), ticket, Box::new(Err(WriteFailure::Failed(why.to_owned()))))
}

impl Driver {
    pub(super) fn spawn(
        &mut self,
        what: &'static str,
        on_crash: Job,
        job: impl Future<Output = Job> + Send + 'static,
    ) {
        let handle = self.jobs.spawn(self.options.pulse.watch(what, lifecycle::boxed(job)));
        self.on_crash.insert(handle.id(), on_crash);
    }

    pub(super) fn done(&mut self, job: Job) {
        match job {
            Job::Core(service, event) => self.feed(&service, event),
            Job::Taken(service, ticket, result) => {
                let outcome = result.map(|(taken, acked)| {
                    let StoreTaken { take, term_version, wait, grace, sent, .. } = taken;
                    if let Some(local) = self.services.get_mut(&service)
                        && local.core.awaits(ticket)
                    {
                        local.taken = Some(taken);
                    }
                    Taken { take, sent, acked, term_version, wait, grace }
                });
                self.feed(&service, Event::Taken(ticket, outcome));
            }
            Job::Promised(tenures, promises) => self.promised(tenures, promises),
            Job::Looked(events, seen) => self.looked(events, seen),
            Job::Watched(watch) => {
                if watch.is_some() {
                    self.watch = watch;
                }
                self.looking = false;
                let soon = if self.watch.is_some() { Duration::ZERO } else { super::RESCAN_DELAY };
                self.look_at = Some(time::Instant::now() + soon);
            }
            Job::Reported(report) => self.reported(report),
            Job::Audited(generation, own) => self.audited(generation, own),
            Job::Disowned => {}
            Job::Tried => self.trials_running = self.trials_running.saturating_sub(1),
            Job::Ordered => self.commands_running = self.commands_running.saturating_sub(1),
        }
    }

    pub(super) fn take(
        &mut self,
        service: &ServiceName,
        ticket: Ticket,
        version: i32,
        grace: Duration,
        take: Uuid,
    ) {
        let name = service.clone();
        let on_crash = not_taken(service, ticket, "the operation panicked");
        let Some(connected) = &self.connected else {
            let job = not_taken(service, ticket, "no ZooKeeper session");
            return self.spawn("service acquisition", on_crash, async move { job });
        };
        let (store, member, clock) =
            (connected.store.clone(), connected.control.member.clone(), self.options.clock.clone());
        let holder = Holder { node: self.options.node.clone(), incarnation: self.options.incarnation, take };
        self.spawn("service acquisition", on_crash, async move {
            let request =
                TakeRequest { service: &name, holder: &holder, assignment: version, member: &member, grace };
            let result = store.take(request).await;
            // The takeover grace starts now.
            let acked = clock.now();
            let result = match result {
                Ok(taken) => Ok((taken, acked)),
                Err(error) => {
                    tracing::info!(service = %name, %error, "cannot acquire the service");
                    Err(match error {
                        TakeError::Refused(_) => WriteFailure::Stale(error.to_string()),
                        _ => WriteFailure::Failed(error.to_string()),
                    })
                }
            };
            Job::Taken(name, ticket, Box::new(result))
        });
    }

    pub(super) fn retake(
        &mut self,
        service: &ServiceName,
        ticket: Ticket,
        term_version: i32,
        grace: Duration,
    ) {
        let (name, take, clock) = (service.clone(), self.uuid(), self.options.clock.clone());
        let on_crash = not_taken(service, ticket, "the operation panicked");
        let store = self.connected.as_ref().map(|connected| connected.store.clone());
        // The old take is discarded, so that a release after a failure works with any version of `term`.
        let taken = self.services.get_mut(service).and_then(|local| local.taken.take());
        let taken = taken.filter(|taken| taken.term_version == term_version);
        self.spawn("service acquisition", on_crash, async move {
            let result = match store.zip(taken) {
                Some((store, taken)) => store.retake(taken, take, grace).await.map_err(|error| {
                    tracing::warn!(service = %name, %error, "failed to record the configured takeover grace");
                    WriteFailure::Failed(error.to_string())
                }),
                None => Err(WriteFailure::Stale("no ZooKeeper session".to_owned())),
            };
            Job::Taken(name, ticket, Box::new(result.map(|taken| (taken, clock.now()))))
        });
    }

    pub(super) fn resume(&mut self, service: &ServiceName, ticket: Ticket) {
        let (name, resume, clock) = (service.clone(), self.uuid(), self.options.clock.clone());

        let session = self.connected.as_ref().map(|it| (it.store.clone(), it.control.member.clone()));
        let taken = self.services.get(service).and_then(|local| local.taken.clone());
        let incarnation = self.options.incarnation;
        self.spawn("service resumption", not_taken(service, ticket, "the operation panicked"), async move {
            let Some(((store, member), taken)) = session.zip(taken) else {
                return not_taken(&name, ticket, "no ZooKeeper session");
            };
            let holder = Holder { node: taken.node.clone(), incarnation, take: taken.take };
            let result = match store.resume(taken, &holder, &member, resume).await {
                Ok(taken) => Ok((taken, clock.now())),
                Err(TakeError::Refused(_)) => Err(WriteFailure::Stale(
                    "its term or holder changed while this node had no session".to_owned(),
                )),
                Err(error) => {
                    tracing::info!(service = %name, %error, "cannot resume the service; retrying");
                    Err(WriteFailure::Failed(error.to_string()))
                }
            };
            Job::Taken(name, ticket, Box::new(result))
        });
    }

    pub(super) fn release(&mut self, service: &ServiceName, ticket: Ticket, term_version: i32, free: bool) {
        let name = service.clone();
        let failed = |why: &str| {
            Job::Core(name.clone(), Event::Released(ticket, Err(WriteFailure::Failed(why.to_owned()))))
        };
        let on_crash = failed("the operation panicked");
        let (Some(connected), Some(local)) = (&self.connected, self.services.get(service)) else {
            // Without a session, the ephemeral holder document has been deleted or soon will be.
            let job = Job::Core(
                name,
                Event::Released(ticket, Err(WriteFailure::Stale("no ZooKeeper session".to_owned()))),
            );
            return self.spawn("service release", on_crash, async move { job });
        };
        let taken = local.taken.clone().filter(|taken| taken.term_version == term_version);
        let (store, release) = (connected.store.clone(), self.uuid());
        self.spawn("service release", on_crash, async move {
            let done = match &taken {
                Some(taken) if free => store.release(taken, release).await,
                Some(taken) => store.withdraw(taken).await,
                None => store.disown(&name).await,
            };
            let result = match done {
                Ok(Release::Done) => Ok(()),
                Ok(Release::NotOurs) => {
                    Err(WriteFailure::Stale("this node is no longer the holder".to_owned()))
                }
                Err(error) => {
                    tracing::warn!(service = %name, %error, "cannot release the service; retrying");
                    Err(WriteFailure::Failed(error.to_string()))
                }
            };
            Job::Core(name, Event::Released(ticket, result))
        });
    }

    /// Responds to an operator command with the result of `call`, which runs in the background.
    pub(super) fn respond(
        &mut self,
        reply: oneshot::Sender<Result<String, OrderError>>,
        call: impl Future<Output = Result<String, OrderError>> + Send + 'static,
    ) {
        if self.commands_running >= COMMANDS_MAX {
            let what = format!(
                "nothing was changed: {} already has {COMMANDS_MAX} commands in progress, and the \
                 coordination service is not responding; check taskd cluster status",
                self.options.node
            );
            // The caller may be gone.
            let _ = reply.send(Err(OrderError::NotDone(what)));
            return;
        }
        self.commands_running += 1;
        self.spawn("operator command", Job::Ordered, async move {
            // The caller may be gone.
            let _ = reply.send(call.await);
            Job::Ordered
        });
    }
}
