//! Signals that a daemon handles.

use tokio::signal::unix::{Signal, SignalKind, signal};

/// SIGHUP, which requests a reload of the configuration file.
pub(super) struct Hangup(Signal);

impl Hangup {
    /// Installs the handler, after which the signal no longer terminates the process.
    pub(super) fn listen() -> std::io::Result<Self> {
        Ok(Self(signal(SignalKind::hangup())?))
    }

    /// Waits for the next signal.
    ///
    /// # Cancel safety
    /// No signal is lost, but several pending signals are coalesced.
    pub(super) async fn next(&mut self) {
        self.0.recv().await;
    }
}

/// SIGTERM and SIGINT, which request a shutdown.
pub(super) struct Signals {
    terminate: Signal,
    interrupt: Signal,
}

impl Signals {
    /// Installs the handlers, after which the signals no longer terminate the process.
    pub(super) fn listen() -> std::io::Result<Self> {
        Ok(Self { terminate: signal(SignalKind::terminate())?, interrupt: signal(SignalKind::interrupt())? })
    }

    /// Waits for the next signal and returns its name.
    ///
    /// # Cancel safety
    /// No signal is lost.
    pub(super) async fn next(&mut self) -> &'static str {
        tokio::select! {
            biased;
            // SIGINT is the stronger request, so it is checked first.
            _ = self.interrupt.recv() => "SIGINT",
            _ = self.terminate.recv() => "SIGTERM",
        }
    }
}
