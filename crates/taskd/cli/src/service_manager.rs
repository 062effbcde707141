//! Sends the node's status to the service manager that started the process; see sd_notify(3).
//!
//! A dedicated thread sends the messages, because a send blocks while the manager is not reading, and neither the node nor its
//! watchdog may block. If `NOTIFY_SOCKET` is not set, there is no thread and nothing is sent.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{self, Receiver, RecvTimeoutError, SyncSender};
use std::time::{Duration, Instant};

use sd_notify::NotifyState;

/// The capacity of the message queue. There are a few messages per minute, and overflow is dropped.
const MESSAGES_MAX: usize = 16;

/// The maximum length of a status line, in bytes. The manager reads 4 KiB of each message, but displays one line.
const STATUS_BYTES_MAX: usize = 500;

/// The longest wait for the final message to be sent.
const FLUSH_TIMEOUT: Duration = Duration::from_millis(200);

/// The number of pings per period of the manager's watchdog, which tolerates delays on a busy machine.
const PINGS: u32 = 4;

/// Lines that are sent together, and an optional channel that is signaled afterward.
#[derive(Debug)]
struct Message {
    lines: Vec<String>,
    sent: Option<SyncSender<()>>,
}

/// A handle to this process's service manager. Cheap to clone.
#[derive(Clone, Debug, Default)]
pub(super) struct ServiceManager {
    messages: Option<SyncSender<Message>>,
    /// Set by each heartbeat of the node, and cleared by the sending thread.
    alive: Arc<AtomicBool>,
}

impl ServiceManager {
    /// Finds the manager in the process's environment.
    ///
    /// # Errors
    /// The operating system cannot start a thread.
    pub(super) fn of_this_process() -> std::io::Result<Self> {
        if std::env::var_os("NOTIFY_SOCKET").is_none_or(|socket| socket.is_empty()) {
            return Ok(Self::default());
        }
        let ping_every = sd_notify::watchdog_enabled().filter(|period| !period.is_zero());
        let (messages, queued) = mpsc::sync_channel(MESSAGES_MAX);
        let alive = Arc::new(AtomicBool::new(false));
        let seen = Arc::clone(&alive);
        // The thread exits when the last sender is dropped.
        std::thread::Builder::new()
            .name("taskd-notify".to_owned())
            .spawn(move || talk(&queued, ping_every.map(|period| period / PINGS), &seen))?;
        Ok(Self { messages: Some(messages), alive })
    }

    /// Returns whether a service manager expects notifications.
    pub(super) fn listens(&self) -> bool {
        self.messages.is_some()
    }

    /// Reports that the node is listening, so that dependent units can start.
    pub(super) fn ready(&self) {
        self.send(vec![NotifyState::Ready.to_string()], None);
    }

    /// Shows a line in `systemctl status`.
    pub(super) fn status(&self, line: &str) {
        self.send(vec![NotifyState::Status(&one_line(line)).to_string()], None);
    }

    /// Sets the final status line, which the manager displays until the unit starts again. Waits up to 200 ms for it to be sent.
    pub(super) fn ended(&self, how: &str) {
        let (sent, receiver) = mpsc::sync_channel(1);
        if self.send(vec![NotifyState::Status(&one_line(how)).to_string()], Some(sent)) {
            // The process exits even if the message was not sent in time.
            let _ = receiver.recv_timeout(FLUSH_TIMEOUT);
        }
    }

    /// Reports that the node is stopping, and extends the manager's timeout to `within`.
    pub(super) fn stopping(&self, within: Duration) {
        // The typed `NotifyState` variant is limited to 71 minutes.
        let extend = format!("EXTEND_TIMEOUT_USEC={}", within.as_micros());
        self.send(vec![NotifyState::Stopping.to_string(), extend], None);
    }

    /// Records a heartbeat of the node, which enables the next watchdog ping.
    pub(super) fn alive(&self) {
        self.alive.store(true, Ordering::Relaxed);
    }

    /// Queues a message. Returns false if there is no manager or the queue is full.
    fn send(&self, lines: Vec<String>, sent: Option<SyncSender<()>>) -> bool {
        self.messages.as_ref().is_some_and(|messages| messages.try_send(Message { lines, sent }).is_ok())
    }
}

/// Sends the queued messages, and a ping after each `ping_every` interval with a heartbeat from the node.
fn talk(queued: &Receiver<Message>, ping_every: Option<Duration>, alive: &AtomicBool) {
    let mut ping_at = ping_every.map(|every| Instant::now() + every);
    let send = |message: &[NotifyState<'_>]| {
        if let Err(error) = sd_notify::notify(message) {
            tracing::debug!(%error, "cannot notify the service manager");
        }
    };
    loop {
        let message = match ping_at {
            Some(at) => queued.recv_timeout(at.saturating_duration_since(Instant::now())),
            None => queued.recv().map_err(RecvTimeoutError::from),
        };
        match message {
            Ok(Message { lines, sent }) => {
                send(&lines.iter().map(|line| NotifyState::Custom(line)).collect::<Vec<_>>());
                if let Some(sent) = sent {
                    // The receiver may have timed out.
                    let _ = sent.try_send(());
                }
            }
            Err(RecvTimeoutError::Timeout) => {}
            Err(RecvTimeoutError::Disconnected) => return,
        }
        if let (Some(at), Some(every)) = (ping_at, ping_every)
            && Instant::now() >= at
        {
            ping_at = Some(Instant::now() + every);
            if alive.swap(false, Ordering::Relaxed) {
                send(&[NotifyState::Watchdog]);
            }
        }
    }
}

/// Shortens a text to one line of at most [`STATUS_BYTES_MAX`] bytes. A second line would be parsed as another notification.
fn one_line(text: &str) -> String {
    let line = text.split(['\n', '\r']).map(str::trim).collect::<Vec<_>>().join(" ");
    text::shorten(&line, STATUS_BYTES_MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_status_is_one_short_line() {
        assert_eq!(one_line("DEGRADED: a\nREADY=1\r\n b"), "DEGRADED: a READY=1  b");
        let long = one_line(&"ä".repeat(STATUS_BYTES_MAX));
        assert!(long.len() <= STATUS_BYTES_MAX && long.ends_with("ä…"), "{long}");
    }
}
