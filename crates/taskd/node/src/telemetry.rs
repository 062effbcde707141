//! The daemon's log on stderr, as text or JSON. An application that embeds a node installs its own subscriber.
//!
//! Logging must never block the daemon. If the pipe were not read, every thread that logs would block, including the watchdog,
//! while the ZooKeeper client keeps the session alive. A separate thread therefore writes from a bounded queue, which drops lines
//! when it is full and reports their number.

use std::io::{self, IsTerminal, Write};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{self, Receiver, SyncSender, TrySendError};
use std::time::Duration;

use instruments::Counter;
pub use node_config::directives;
use tracing_subscriber::fmt::MakeWriter;

use crate::config::{Log, LogFormat};

/// Number of lines that may be queued.
const LINES_MAX: usize = 4096;

/// The timeout for flushing the queued lines before the process exits.
const FLUSH_TIMEOUT: Duration = Duration::from_millis(200);

/// A queue of log lines. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Queue {
    entries: SyncSender<Entry>,
    /// Lines that were dropped since the last one that was written.
    dropped: Arc<AtomicU64>,
    dropped_total: Counter,
}

#[derive(Debug)]
enum Entry {
    Text(Vec<u8>),
    /// A request for an acknowledgment once all earlier lines are written.
    Flush(SyncSender<()>),
}

impl Queue {
    /// Starts the thread that writes queued lines to `sink`. The thread exits when the last clone of the queue is dropped, or
    /// with the process.
    fn start(sink: impl Write + Send + 'static) -> io::Result<Self> {
        let (entries, queued) = mpsc::sync_channel(LINES_MAX);
        let dropped = Arc::new(AtomicU64::new(0));
        let counted = Arc::clone(&dropped);
        std::thread::Builder::new()
            .name("taskd-log".to_owned())
            .spawn(move || write_out(&queued, &counted, sink))?;
        Ok(Self { entries, dropped, dropped_total: Counter::default() })
    }

    /// Queues a line unchanged, or drops it if the queue is full. Never blocks.
    pub fn line(&self, text: &str) {
        self.push(format!("{text}\n").into_bytes());
    }

    /// Waits up to 200 ms for the queued lines to be written.
    pub fn flush(&self) {
        let (written, receiver) = mpsc::sync_channel(1);
        // A full queue means that the output is not being read, so waiting would be useless.
        if self.entries.try_send(Entry::Flush(written)).is_ok() {
            // Ignore a timeout, because the process must not wait any longer.
            let _ = receiver.recv_timeout(FLUSH_TIMEOUT);
        }
    }

    pub(crate) fn dropped(&self) -> Counter {
        self.dropped_total.clone()
    }

    fn push(&self, text: Vec<u8>) {
        match self.entries.try_send(Entry::Text(text)) {
            Ok(()) => {}
            Err(TrySendError::Full(_) | TrySendError::Disconnected(_)) => {
                self.dropped.fetch_add(1, Ordering::Relaxed);
                self.dropped_total.inc();
            }
        }
    }
}

/// Queues each written buffer as one line, because the log subscriber writes each event in one call.
impl Write for Queue {
    fn write(&mut self, event: &[u8]) -> io::Result<usize> {
        self.push(event.to_vec());
        Ok(event.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl<'a> MakeWriter<'a> for Queue {
    type Writer = Queue;

    fn make_writer(&'a self) -> Queue {
        self.clone()
    }
}

fn write_out(queued: &Receiver<Entry>, dropped: &AtomicU64, mut sink: impl Write) {
    for entry in queued {
        // Ignore write errors, so that the daemon continues if the log's reader has exited.
        let _ = match entry {
            Entry::Text(text) => sink.write_all(&text),
            Entry::Flush(written) => {
                let flushed = sink.flush();
                let _ = written.send(());
                flushed
            }
        };
        let missing = dropped.swap(0, Ordering::Relaxed);
        if missing > 0 {
            let _ = writeln!(
                sink,
                "taskd: {missing} log lines were dropped because the output was not read fast enough"
            );
        }
    }
}

/// Installs the global log subscriber and a panic hook that flushes the log. Call this only from `main`, never from a library.
///
/// # Errors
/// Fails if the log level is invalid or a subscriber is already installed.
pub fn install(log: &Log) -> Result<Queue, String> {
    let filter = directives(&log.level)?;
    let colours = io::stderr().is_terminal() && std::env::var_os("NO_COLOR").is_none_or(|v| v.is_empty());
    let cannot = |error: &dyn std::fmt::Display| format!("cannot initialize logging: {error}");
    let queue = Queue::start(io::stderr()).map_err(|error| cannot(&error))?;
    let builder = tracing_subscriber::fmt().with_env_filter(filter).with_writer(queue.clone());
    let installed = match log.format {
        LogFormat::Human => builder.with_ansi(colours).try_init(),
        LogFormat::Json => builder.json().flatten_event(true).with_ansi(false).try_init(),
    };
    installed.map_err(|error| cannot(&error))?;
    let (before, last) = (std::panic::take_hook(), queue.clone());
    std::panic::set_hook(Box::new(move |info| {
        // A release build aborts here, so flush the queued lines first.
        last.flush();
        before(info);
    }));
    Ok(queue)
}

#[cfg(test)]
mod tests {
    use std::sync::{Condvar, Mutex};

    use super::*;

    /// Whether the pipe is open, and the bytes written to it.
    type Pipe = (Mutex<(bool, Vec<u8>)>, Condvar);

    /// A sink that blocks until it is opened, like a pipe without an active reader.
    #[derive(Clone, Default)]
    struct Blocked(Arc<Pipe>);

    impl Write for Blocked {
        fn write(&mut self, data: &[u8]) -> io::Result<usize> {
            let (state, opened) = &*self.0;
            let mut state = opened.wait_while(state.lock().unwrap(), |(open, _)| !*open).unwrap();
            state.1.extend_from_slice(data);
            Ok(data.len())
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    #[test]
    fn a_reader_that_does_not_read_blocks_nobody_and_learns_what_it_missed() {
        let sink = Blocked::default();
        let queue = Queue::start(sink.clone()).unwrap();
        for line in 0..LINES_MAX + 10 {
            queue.line(&line.to_string());
        }
        queue.flush();
        let (state, opened) = &*sink.0;
        state.lock().unwrap().0 = true;
        opened.notify_all();
        let written = || String::from_utf8(state.lock().unwrap().1.clone()).unwrap();
        // Poll, because the writer thread may not have resumed yet.
        while !written().contains("were dropped") {
            queue.flush();
        }
        assert!(written().starts_with("0\n"), "what came first is kept");
    }
}
