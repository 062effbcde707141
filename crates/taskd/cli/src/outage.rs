//! Keeps a waiting command alive while the cluster is unavailable, for example during a leader change.

use std::time::Duration;

use client::CallError;
use proto::api::ApiErrorKind;
use tokio::time::Instant;

use super::output;

/// Time without a response after which a command fails. Long enough for several failovers.
const OUTAGE_MAX: Duration = Duration::from_secs(120);
/// Pause before a failed call is repeated.
const PAUSE: Duration = Duration::from_secs(1);

/// Tracks a sequence of failed calls.
#[derive(Debug, Default)]
pub(super) struct Outage {
    since: Option<Instant>,
    is_quiet: bool,
}

impl Outage {
    /// Creates a tracker. A quiet one does not report the start and the end of an outage.
    pub(super) fn new(is_quiet: bool) -> Self {
        Self { since: None, is_quiet }
    }

    /// Waits until a failed call should be repeated.
    ///
    /// # Errors
    /// Returns `error` if it is permanent, or if the outage has lasted too long.
    pub(super) async fn back_off(&mut self, error: CallError) -> Result<(), CallError> {
        if !is_transient(&error) || self.since.is_some_and(|since| since.elapsed() > OUTAGE_MAX) {
            return Err(error);
        }
        if self.since.is_none() && !self.is_quiet {
            output::eprint_line("taskd: the cluster is not responding; retrying");
        }
        self.since.get_or_insert_with(Instant::now);
        tokio::time::sleep(PAUSE).await;
        Ok(())
    }

    /// Records a successful call. Returns true if it ends an outage.
    pub(super) fn end(&mut self) -> bool {
        let had_failed = self.since.take().is_some();
        if had_failed && !self.is_quiet {
            output::eprint_line("taskd: reconnected to the cluster");
        }
        had_failed
    }
}

/// Repeats a call until it succeeds, fails permanently, or the outage has lasted too long.
pub(super) async fn retrying<T, F>(call: impl Fn() -> F) -> Result<T, CallError>
where
    F: Future<Output = Result<T, CallError>>,
{
    let mut outage = Outage::default();
    loop {
        match call().await {
            Ok(response) => {
                outage.end();
                return Ok(response);
            }
            Err(error) => outage.back_off(error).await?,
        }
    }
}

/// Returns true if the call may succeed when it is repeated, on another node or later.
pub(super) fn is_transient(error: &CallError) -> bool {
    match error.kind() {
        Some(kind) => matches!(kind, ApiErrorKind::NoLeader | ApiErrorKind::Unknown | ApiErrorKind::Internal),
        None => true,
    }
}
