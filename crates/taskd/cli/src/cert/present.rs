//! Decides whether an existing file may be overwritten with a new bundle.

use certificates::{Authority, Bundle, Facts, Participant, read_credentials};

/// The classification of an existing file at a bundle's path.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Present {
    /// An earlier bundle of the same node or client that must be replaced, because it expires soon or the CA has changed. Copies
    /// that are in use remain valid.
    Outdated,
    /// An up-to-date bundle with over half of its lifetime left. It is retained, which makes the command idempotent.
    Good(Box<Facts>),
    /// An unrelated file, possibly the only copy of a key. The string explains the mismatch.
    Foreign(String),
}

/// Classifies the contents of a file. `last` is the latest certificate that the CA issued for `to`.
pub(super) fn inspect(
    file: &[u8],
    to: &Participant,
    ca: &Authority,
    last: Option<&Facts>,
    now_ms: u64,
) -> Present {
    let bundle = match Bundle::read(file) {
        Ok(bundle) => bundle,
        Err(error) => return Present::Foreign(format!("not a certificate bundle: {error}")),
    };
    let Some(own) = bundle.own() else { return Present::Foreign("not a certificate bundle".to_owned()) };
    if own.names != to.dns_names() {
        return Present::Foreign(format!("the file contains the key of {}, not of {to}", own.subject));
    }
    let signed_here =
        own.is_signed_by(ca.certificate()) || ca.former().is_some_and(|former| own.is_signed_by(former));
    if !signed_here && last != Some(own) {
        return Present::Foreign(format!(
            "the certificate was signed by another CA ({}), not by {}",
            own.issuer,
            ca.certificate().subject
        ));
    }
    let (lifetime, left) =
        (own.not_after_ms.saturating_sub(own.not_before_ms), own.not_after_ms.saturating_sub(now_ms));
    let has_password =
        matches!(to, Participant::Client(_)) || read_credentials(file).as_deref() == ca.credentials();
    if ca.is_up_to_date(&bundle) && has_password && left > lifetime / 2 {
        Present::Good(Box::new(own.clone()))
    } else {
        Present::Outdated
    }
}
