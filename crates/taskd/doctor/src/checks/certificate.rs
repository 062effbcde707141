//! Whether the node's certificate is valid and does not expire soon.
//!
//! The configuration check reports problems that prevent startup: a mismatched key, the wrong CA, or the certificate of another
//! node or of a client.

use certificates::day;
use proto::status::MemberStatus;

use crate::facts::certificate::Certificate;
use crate::report::{Finding, Report};

const CHECK: &str = "certificate";
const DAY_MS: u64 = 86_400_000;
/// The remaining lifetime below which a certificate should be renewed, unless a third of its total lifetime is shorter.
const RENEW_WITHIN_MS: u64 = 30 * DAY_MS;
/// The remaining lifetime below which a CA should be renewed, which takes two rounds over all machines.
const RENEW_CA_WITHIN_MS: u64 = 90 * DAY_MS;

/// Checks the validity periods of a certificate and its CAs.
pub(crate) fn certificate(found: &Certificate, now_ms: u64) -> Report {
    let findings = [lifetime(found, now_ms), intermediate(found, now_ms), ca(found, now_ms)];
    let fine = format!("{} is valid until {}", found.path.display(), day(found.expires_ms));
    Report::of(CHECK, findings.into_iter().flatten().collect(), fine)
}

/// Reports the expiring certificates of HTTPS listeners and clients. The cluster's health covers the others.
pub(crate) fn client_facing(members: &[MemberStatus], now_ms: u64) -> Report {
    let findings = diagnosis::client_facing_certificates(members).into_iter().filter_map(|it| {
        let id = if it.expires_ms < now_ms { "certificate-expired" } else { "certificate-expires" };
        let problem = diagnosis::expiry_warning(&it, now_ms)?;
        Some(Finding::warning(id, problem, "clients cannot connect after the expiry", it.hint))
    });
    Report { findings: findings.collect(), ..Report::default() }
}

fn lifetime(found: &Certificate, now_ms: u64) -> Option<Finding> {
    let (path, own) = (found.path.display(), &found.own);
    let hint = format!(
        "run taskd cert node {} on the machine that has the CA, and replace {path} with the new file; the node \
         reloads it automatically",
        own.subject
    );
    if now_ms < own.not_before_ms {
        return Some(Finding::error(
            "certificate-early",
            format!("{path} is not valid before {}", day(own.not_before_ms)),
            "other nodes reject connections from this node",
            "check the clocks of this machine and of the machine that issued the certificate",
        ));
    }
    let left = own.not_after_ms.saturating_sub(now_ms);
    if left == 0 {
        return Some(Finding::error(
            "certificate-expired",
            format!("{path} expired on {}", day(own.not_after_ms)),
            "other nodes reject new connections from this node",
            hint,
        ));
    }
    let soon = RENEW_WITHIN_MS.min(own.not_after_ms.saturating_sub(own.not_before_ms) / 3);
    (left < soon).then(|| {
        Finding::warning(
            "certificate-expires",
            format!("{path} expires in {} days, on {}", left / DAY_MS, day(own.not_after_ms)),
            "after that date, other nodes will reject new connections from this node",
            hint,
        )
    })
}

fn intermediate(found: &Certificate, now_ms: u64) -> Option<Finding> {
    let path = found.path.display();
    let ca = found.intermediate.as_ref().filter(|ca| ca.not_after_ms < found.own.not_after_ms)?;
    let (subject, date) = (format!("the intermediate CA {:?} in {path}", ca.subject), day(ca.not_after_ms));
    let hint = format!("renew the intermediate CA, and replace the certificate chain in {path}");
    let left = ca.not_after_ms.saturating_sub(now_ms);
    if left == 0 {
        let effect = "other nodes reject new connections with this node";
        return Some(Finding::error(
            "certificate-expired",
            format!("{subject} expired on {date}"),
            effect,
            hint,
        ));
    }
    (left < RENEW_WITHIN_MS).then(|| {
        let effect = "after that date, other nodes will reject new connections with this node";
        Finding::warning("certificate-expires", format!("{subject} expires on {date}"), effect, hint)
    })
}

fn ca(found: &Certificate, now_ms: u64) -> Option<Finding> {
    let path = found.path.display();
    let ca = found.ca.as_ref()?;
    (ca.not_after_ms.saturating_sub(now_ms) < RENEW_CA_WITHIN_MS).then(|| {
        Finding::warning(
            "ca-expires",
            format!("the CA that signed {path} expires on {}", day(ca.not_after_ms)),
            "after that date, nodes cannot connect to each other",
            "run taskd cert ca --renew on the machine that has the CA, and follow the printed instructions",
        )
    })
}

#[cfg(test)]
mod tests {
    use certificates::{Authority, Bundle, Participant};

    use super::*;

    const NOW: u64 = 1_800_000_000_000;

    /// Returns a one-year certificate for n1, from a CA that was created `ca_days` earlier.
    fn sound(ca_days: u64) -> Certificate {
        let ca = Authority::new(NOW - ca_days * DAY_MS).unwrap();
        let issued = ca.issue(&Participant::Node("n1".parse().unwrap()), 365, NOW).unwrap();
        let bundle = Bundle::read(issued.bundle.as_bytes()).unwrap();
        let path = std::path::PathBuf::from("/etc/taskd/node.pem");
        Certificate {
            path,
            own: bundle.chain[0].clone(),
            ca: bundle.trusted.first().cloned(),
            intermediate: None,
            expires_ms: issued.facts.not_after_ms,
        }
    }

    fn ids(found: &Certificate, after_days: u64) -> Vec<&'static str> {
        let report = certificate(found, NOW + after_days * DAY_MS);
        report.findings.iter().map(|finding| finding.id).collect()
    }

    #[test]
    fn each_fault_is_found_alone() {
        let found = sound(0);
        let none: [&str; 0] = [];
        assert_eq!(ids(&found, 334), none);
        assert_eq!(ids(&found, 336), ["certificate-expires"]);
        assert_eq!(ids(&found, 365), ["certificate-expired"]);
        assert_eq!(ids(&sound(3_570), 0), ["ca-expires"]);
    }

    #[test]
    fn an_intermediate_ca_that_expires_first_is_reported() {
        let mut found = sound(0);
        found.intermediate = sound(3_610).ca;
        assert!(ids(&found, 9).is_empty());
        assert_eq!(ids(&found, 11), ["certificate-expires"]);
        assert_eq!(ids(&found, 40), ["certificate-expired"]);
    }

    #[test]
    fn a_clock_that_is_behind_is_named() {
        let found = sound(0);
        let report = certificate(&found, NOW - 2 * 3_600_000);
        assert_eq!(report.findings[0].id, "certificate-early");
    }

    #[test]
    fn a_certificate_for_days_is_not_always_about_to_expire() {
        let ca = Authority::new(NOW).unwrap();
        let own = ca.issue(&Participant::Node("n1".parse().unwrap()), 9, NOW).unwrap().facts;
        let found = Certificate { own, ..sound(0) };
        let none: [&str; 0] = [];
        assert_eq!(ids(&found, 5), none);
        assert_eq!(ids(&found, 7), ["certificate-expires"]);
    }
}
