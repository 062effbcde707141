//! Requests promises for the services whose lease is not being renewed.

use clock::Instant;
use promises::Promises;
use proto::failsafe::Subject;
use proto::vip::ServiceName;

use super::Driver;
use super::jobs::Job;
use crate::holder::{Event, PROMISE_REQUEST_INTERVAL, Ticket};

/// The maximum number of outstanding requests for promises. Each completes within two seconds, so this is normally not reached.
const PROMISE_REQUESTS_MAX: usize = 8;

/// The schedule of the requests for promises.
#[derive(Debug, Default)]
pub(super) struct PromiseRequests {
    not_before: Instant,
    running: usize,
}

impl Driver {
    /// Returns the time of the next request for promises, if a service needs one.
    pub(super) fn promise_request_due(&self) -> Option<Instant> {
        let is_wanted = self.services.values().any(|local| local.core.wanted_promise().is_some());
        (is_wanted && self.promise_requests.running < PROMISE_REQUESTS_MAX)
            .then_some(self.promise_requests.not_before)
    }

    /// Sends one request for all services that need promises, if it is due.
    pub(super) fn request_promises_if_due(&mut self) {
        let now = self.options.clock.now();
        let is_due = self.promise_request_due().is_some_and(|at| at <= now);
        let Some(access) = self.options.failsafe.as_ref().filter(|_| is_due) else { return };
        let promisers = access.promisers.clone();
        let (mut tenures, mut subjects) = (Vec::new(), Vec::new());
        for (service, local) in &self.services {
            let Some(wanted) = local.core.wanted_promise() else { continue };
            tenures.push((service.clone(), wanted.tenure));
            let (name, term, revision) = (service.clone(), wanted.term_version, local.revision);
            subjects.push(Subject::Service { name, term, revision });
        }
        self.promise_requests = PromiseRequests {
            not_before: now + PROMISE_REQUEST_INTERVAL,
            running: self.promise_requests.running + 1,
        };
        self.spawn("request for promises", Job::Promised(Vec::new(), Vec::new()), async move {
            Job::Promised(tenures, promisers.request_promises(subjects, Vec::new()).await)
        });
    }

    /// Passes the result of a request for promises to the services.
    pub(super) fn promised(&mut self, tenures: Vec<(ServiceName, Ticket)>, promises: Promises) {
        self.promise_requests.running = self.promise_requests.running.saturating_sub(1);
        for ((service, tenure), result) in tenures.into_iter().zip(promises) {
            let is_promised = result.is_ok();
            self.feed(&service, Event::Promised(tenure, result));
            if is_promised {
                self.update_guard(&service);
            }
        }
    }

    /// Sets the time at which the guard removes a service's addresses to the end of the node's authority.
    pub(super) fn update_guard(&self, service: &ServiceName) {
        // Addresses that are only recorded count too: they may be written to the kernel at any moment.
        let Some(local) = self.services.get(service).filter(|local| !local.recorded.is_empty()) else {
            return;
        };
        let now = self.options.clock.now();
        let remaining = local.remaining(now).longest();
        if !remaining.is_zero() {
            self.guard.handle().extend(service, now + remaining);
        }
    }
}
