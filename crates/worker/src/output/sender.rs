//! Sends a worker's output to the leader, with one request at a time.

use std::sync::Arc;
use std::time::Duration;

use client::CallError;
use clock::{Backoff, Jitter};
use futures::future::{BoxFuture, OptionFuture};
use proto::api::ApiErrorKind;
use proto::output::{OutputRequest, OutputResponse};
use tokio::time::{Instant, sleep, sleep_until};
use tokio_util::sync::CancellationToken;

use super::Outbox;
use crate::error::cause_of;

/// The interval between requests, so that small writes share one.
const INTERVAL: Duration = Duration::from_millis(40);
/// The interval after a request that was too small for the backlog. It limits a flood to 8 MiB/s.
const BACKLOG_INTERVAL: Duration = Duration::from_millis(31);
/// The timeout for a response.
const TIMEOUT: Duration = Duration::from_secs(5);
/// The delays after failed requests.
const BACKOFF: Backoff = Backoff::new(INTERVAL, Duration::from_secs(1));
/// The pause while the cluster's release or feature level does not support live output.
const UNSUPPORTED_PAUSE: Duration = Duration::from_secs(30);

/// Sends output of the session. The future must complete soon after the given timeout.
pub type OutputLink =
    Box<dyn Fn(OutputRequest, Duration) -> BoxFuture<'static, Result<OutputResponse, CallError>> + Send>;

pub(crate) struct Sender {
    /// The worker's name, as in its syncs.
    name: String,
    link: OutputLink,
    outbox: Arc<Outbox>,
    backoff: Backoff,
    /// True if a rejection has been logged since the latest response.
    has_warned: bool,
}

impl Sender {
    pub(crate) fn new(name: String, link: OutputLink, outbox: Arc<Outbox>) -> Self {
        Self { name, link, outbox, backoff: BACKOFF.jittered(Jitter::random()), has_warned: false }
    }

    /// Sends output as it is written. After `stopped`, returns once the leader has all of it or accepts none.
    pub(crate) async fn run(mut self, stopped: &CancellationToken) {
        loop {
            let now = Instant::now();
            let (batch, expiry) = {
                let mut tails = self.outbox.tails.lock();
                let expiry = tails.expire(now);
                (tails.next_batch(), expiry)
            };
            let Some((pieces, batch)) = batch else {
                if stopped.is_cancelled() {
                    return;
                }
                tokio::select! {
                    () = self.outbox.changed.notified() => {}
                    () = stopped.cancelled() => {}
                    Some(()) = OptionFuture::from(expiry.map(sleep_until)) => {}
                }
                continue;
            };
            let response = (self.link)(OutputRequest { name: self.name.clone(), pieces }, TIMEOUT);
            match response.await {
                Ok(response) => {
                    self.outbox.tails.lock().acknowledge(&batch, &response.next);
                    self.backoff.reset();
                    self.has_warned = false;
                    sleep_until(now + if batch.is_full { BACKLOG_INTERVAL } else { INTERVAL }).await;
                }
                Err(error) => {
                    self.warn_if_rejected(&error);
                    if error.kind() != Some(ApiErrorKind::Conflict) {
                        sleep(self.backoff.next_delay()).await;
                    } else if stopped.run_until_cancelled(sleep(UNSUPPORTED_PAUSE)).await.is_none() {
                        return;
                    }
                }
            }
        }
    }

    /// Logs the first of consecutive rejections. The worker's loop already reports an unavailable cluster.
    fn warn_if_rejected(&mut self, error: &CallError) {
        if !self.has_warned && matches!(error.kind(), Some(ApiErrorKind::Conflict | ApiErrorKind::Invalid)) {
            self.has_warned = true;
            let error = cause_of(error);
            tracing::warn!(target: "taskd_worker", error, "cannot send logs and streams; retrying");
        }
    }
}

#[cfg(test)]
mod tests {
    use lifecycle::Mutex;
    use proto::api::ApiError;
    use proto::{AttemptId, TaskId};

    use super::super::Output;
    use super::*;

    /// Runs `scenario`, and returns the time in milliseconds and the text of each request. The first requests
    /// fail with `errors`.
    async fn requests(errors: Vec<ApiErrorKind>, scenario: impl AsyncFnOnce(Output)) -> Vec<(u128, String)> {
        let begun = Instant::now();
        let sent = Arc::new(Mutex::new(Vec::new()));
        let record = Arc::clone(&sent);
        let link: OutputLink = Box::new(move |request, _| {
            let mut sent = record.lock();
            let next = request.pieces.iter().map(|it| Some(it.offset + it.text.len() as u64)).collect();
            let response = match errors.get(sent.len()) {
                Some(kind) => Err(ApiError::new(*kind, "rejected").into()),
                None => Ok(OutputResponse { next }),
            };
            sent.push((begun.elapsed().as_millis(), request.pieces.into_iter().map(|it| it.text).collect()));
            Box::pin(async { response })
        });
        let outbox = Arc::<Outbox>::default();
        let output = Output::new(AttemptId { task: TaskId::from_u128(1), number: 1 }, Arc::clone(&outbox));
        let stopped = CancellationToken::new();
        tokio::join!(Sender::new("w".to_owned(), link, outbox).run(&stopped), async {
            scenario(output).await;
            stopped.cancel();
        });
        std::mem::take(&mut sent.lock())
    }

    #[tokio::test(start_paused = true)]
    async fn an_idle_sender_is_immediate_and_a_busy_one_batches_and_flushes() {
        let sent = requests(Vec::new(), async |output| {
            for (pause_ms, text) in [(1_000, "a"), (5, "b"), (5, "c")] {
                sleep(Duration::from_millis(pause_ms)).await;
                output.write(text);
            }
        });
        assert_eq!(sent.await, [(1_000, "a".to_owned()), (1_040, "bc".to_owned())]);
    }

    #[tokio::test(start_paused = true)]
    async fn output_is_retained_while_the_cluster_rejects_it() {
        let sent = requests(vec![ApiErrorKind::Conflict, ApiErrorKind::Full], async |output| {
            output.write("a");
            sleep(2 * UNSUPPORTED_PAUSE).await;
        });
        let seconds: Vec<_> = sent.await.into_iter().map(|(ms, text)| (ms / 1_000, text)).collect();
        assert_eq!(seconds, [0, 30, 30].map(|second| (second, "a".to_owned())));
    }

    #[tokio::test(start_paused = true)]
    async fn a_cluster_without_live_output_does_not_delay_a_shutdown() {
        let begun = Instant::now();
        let sent = requests(vec![ApiErrorKind::Conflict], async |output| output.write("a")).await;
        assert_eq!((sent.len(), begun.elapsed()), (1, Duration::ZERO));
    }
}
