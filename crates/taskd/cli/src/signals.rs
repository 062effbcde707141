//! Signals that a daemon handles.

use std::io;

use nix::sys::signal::SigSet;
use nix::sys::signal::Signal::{SIGHUP, SIGINT, SIGTERM};
use tokio::signal::unix::{Signal, SignalKind, signal};

/// Calls `listen` while the signals are blocked, and returns its listeners, which work on any runtime. The
/// process must have no other thread yet.
///
/// tokio installs a handler before it registers the listener, and discards a signal that arrives in between.
fn install<T>(signals: SigSet, listen: impl FnOnce() -> io::Result<T>) -> io::Result<T> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_io().build()?;
    let _context = runtime.enter();
    signals.thread_block()?;
    let listeners = listen();
    signals.thread_unblock()?;
    listeners
}

/// SIGHUP, which requests a reload of the configuration file.
pub(super) struct Hangup(Signal);

impl Hangup {
    /// Installs the handler, after which the signal no longer terminates the process. Must be called before
    /// any thread is started.
    pub(super) fn listen() -> io::Result<Self> {
        install(SIGHUP.into(), || Ok(Self(signal(SignalKind::hangup())?)))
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
    /// Installs the handlers, after which the signals no longer terminate the process. Must be called before
    /// any thread is started.
    pub(super) fn listen() -> io::Result<Self> {
        install(SIGTERM | SIGINT, || {
            let terminate = signal(SignalKind::terminate())?;
            Ok(Self { terminate, interrupt: signal(SignalKind::interrupt())? })
        })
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
