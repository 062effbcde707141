//! What a node tells the service manager that has started its process: sd_notify(3).
//!
//! A thread of its own sends, because a send blocks while the manager does not read, and neither the node nor its watchdog may
//! wait for that. Without a manager that wants to hear anything there is no thread, and nothing is sent.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{self, Receiver, RecvTimeoutError, SyncSender};
use std::time::{Duration, Instant};

use sd_notify::NotifyState;

/// Number of messages that may wait. There are a few a minute; what does not fit is dropped.
const MESSAGES_MAX: usize = 16;

/// Longest status line, in bytes. A manager reads 4 KiB of each message, and people one line.
const STATUS_BYTES_MAX: usize = 500;

/// Longest wait for the last message of the process.
const LAST_WORDS: Duration = Duration::from_millis(200);

/// Signs of life per period of the manager's watchdog, so that a busy machine may delay some.
const PINGS: u32 = 4;

/// Lines that are sent together, and whom to tell once they are.
#[derive(Debug)]
struct Message {
    lines: Vec<String>,
    sent: Option<SyncSender<()>>,
}

/// The manager of this process. Cheap to clone.
#[derive(Clone, Debug, Default)]
pub(super) struct ServiceManager {
    messages: Option<SyncSender<Message>>,
    /// Set by each sign of life of the node, and cleared by the thread.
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
        // Ends with the last clone of the sender, or with the process.
        std::thread::Builder::new()
            .name("taskd-notify".to_owned())
            .spawn(move || talk(&queued, ping_every.map(|period| period / PINGS), &seen))?;
        Ok(Self { messages: Some(messages), alive })
    }

    /// Returns whether a manager listens.
    pub(super) fn listens(&self) -> bool {
        self.messages.is_some()
    }

    /// Tells that the node listens. What depends on its unit may start.
    pub(super) fn ready(&self) {
        self.send(vec![NotifyState::Ready.to_string()], None);
    }

    /// Shows a line in `systemctl status`.
    pub(super) fn status(&self, line: &str) {
        self.send(vec![NotifyState::Status(&one_line(line)).to_string()], None);
    }

    /// Shows how the node has ended, since the manager shows the last line for as long as no other process is started. Waits until
    /// it is sent, for 200 ms at most.
    pub(super) fn ended(&self, how: &str) {
        let (sent, answer) = mpsc::sync_channel(1);
        if self.send(vec![NotifyState::Status(&one_line(how)).to_string()], Some(sent)) {
            // The process must not wait any longer.
            let _ = answer.recv_timeout(LAST_WORDS);
        }
    }

    /// Tells that the node stops, and that this may take as long as `within`.
    pub(super) fn stopping(&self, within: Duration) {
        // The typed form ends at 71 minutes.
        let extend = format!("EXTEND_TIMEOUT_USEC={}", within.as_micros());
        self.send(vec![NotifyState::Stopping.to_string(), extend], None);
    }

    /// Notes a sign of life of the node, of which the manager's watchdog hears soon.
    pub(super) fn alive(&self) {
        self.alive.store(true, Ordering::Relaxed);
    }

    /// Queues a message. Returns false if nobody will read it: a manager that does not listen misses some.
    fn send(&self, lines: Vec<String>, sent: Option<SyncSender<()>>) -> bool {
        self.messages.as_ref().is_some_and(|messages| messages.try_send(Message { lines, sent }).is_ok())
    }
}

/// Sends what is queued, and a ping after each `ping_every` in which the node gave a sign of life.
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
                    // Nobody may wait for it any more.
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

/// Shortens a text to one line of [`STATUS_BYTES_MAX`]. Another line would be another message.
fn one_line(text: &str) -> String {
    let mut line = text.split(['\n', '\r']).map(str::trim).collect::<Vec<_>>().join(" ");
    if line.len() > STATUS_BYTES_MAX {
        line.truncate(line.floor_char_boundary(STATUS_BYTES_MAX - '…'.len_utf8()));
        line.push('…');
    }
    line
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
