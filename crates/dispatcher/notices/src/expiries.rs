//! Certificates that expire soon. Each reported one is an entry in the log, so a new leader does not repeat it.

use proto::notify::{CertificateExpiry, EXPIRY_WARNING_MS, Event, Route};
use task_engine::{Control, Now};
use task_store::Owner;

use crate::Notices;
use crate::routing::new_notice;

/// The name prefix of the expiry entries.
pub(crate) const PREFIX: &str = "expiry";

const DAY_MS: u64 = 86_400_000;

/// The remaining validities at which a certificate is reported, in milliseconds.
const REMINDERS_MS: [u64; 4] = [EXPIRY_WARNING_MS, 7 * DAY_MS, DAY_MS, 0];

/// The reported expiry in Unix milliseconds, the number of reminders that were due, and the notified targets.
type Reported = (u64, usize, Vec<String>);

/// Returns true for a target that is not limited to certain schedules, jobs or kinds.
fn is_general(route: &Route) -> bool {
    route.schedules.is_empty() && route.jobs.is_empty() && route.kinds.is_empty()
}

impl Notices {
    /// Reports the certificates that expire soon or have been renewed. One that is missing from the list is not
    /// considered renewed, because its owner may only be unreachable.
    pub fn observe_certificates(
        &mut self,
        engine: &mut Control<'_>,
        now: Now,
        certificates: &[CertificateExpiry],
    ) {
        for certificate in certificates {
            self.observe_certificate(engine, now, certificate);
        }
        let prefix = format!("{PREFIX} ");
        let subjects = engine.db().entry_suffixes(Owner::Failing, &prefix);
        let unused = subjects.filter(|subject| certificates.iter().all(|it| it.subject != *subject));
        for name in Vec::from_iter(unused.map(|subject| format!("{prefix}{subject}"))) {
            let (expires_ms, ..): Reported = engine.db().entry(Owner::Failing, &name).unwrap_or_default();
            if now.wall_ms.saturating_sub(expires_ms) > EXPIRY_WARNING_MS {
                engine.remove_entry(Owner::Failing, &name);
            }
        }
    }

    fn observe_certificate(&mut self, engine: &mut Control<'_>, now: Now, certificate: &CertificateExpiry) {
        let CertificateExpiry { subject, expires_ms, hint } = certificate;
        let name = format!("{PREFIX} {subject}");
        let date = text::date_in_seconds(*expires_ms);
        let left_ms = expires_ms.saturating_sub(now.wall_ms);
        let due = REMINDERS_MS.iter().filter(|ms| left_ms <= **ms).count();
        if due == 0 {
            if engine.db().has_entry(Owner::Failing, &name) {
                let reason = format!("the certificate was renewed, and is valid until {date}");
                let notice = new_notice(engine, Event::Recovered, subject.clone(), &reason);
                self.raise(engine, &notice, is_general);
                engine.remove_entry(Owner::Failing, &name);
            }
            return;
        }
        // A short-lived certificate that is renewed automatically must not be reported after each renewal.
        let is_current = |(reported_ms, reminders, _): &Reported| {
            *reminders >= due && expires_ms.saturating_sub(*reported_ms) < EXPIRY_WARNING_MS
        };
        let reported = engine.db().entry(Owner::Failing, &name).filter(is_current);
        let mut notified = reported.map(|(.., targets)| targets).unwrap_or_default();
        let known = notified.len();
        let verb = if left_ms == 0 { "expired" } else { "expires" };
        let reason = format!("the certificate {verb} at {date}; {hint}");
        for (target, route) in &self.routes {
            if is_general(route) && route.events.contains(&Event::Failed) && !notified.contains(target) {
                let notice = new_notice(engine, Event::Failed, subject.clone(), &reason);
                self.outbox.push(engine, target, notice);
                notified.push(target.clone());
            }
        }
        if notified.len() > known {
            engine.put_entry(Owner::Failing, &name, &(expires_ms, due, notified));
        }
    }
}
