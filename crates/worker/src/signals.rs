//! The signals that stop `Worker::run`.
//!
//! tokio replaces a signal's handler before it registers the listener, and discards a signal that arrives in
//! between. A library cannot block signals on the application's threads for that time. However, tokio always
//! calls the handler that it has replaced, so this module first installs one that counts the signals.
//! The count is only missed if its thread is preempted inside that handler for the whole installation.

use std::mem::MaybeUninit;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Mutex, PoisonError};
use std::{io, ptr};

use nix::errno::Errno;
use nix::libc::{self, c_int};
use nix::sys::signal::Signal::{self, SIGINT, SIGTERM};
use nix::sys::signal::{SaFlags, SigAction, SigHandler, SigSet, sigaction};
use tokio::signal::unix;

static RECEIVED: AtomicUsize = AtomicUsize::new(0);
/// Prevents two workers from replacing each other's handlers.
static INSTALLING: Mutex<()> = Mutex::new(());

/// The listeners for SIGTERM and SIGINT.
pub(crate) struct Signals([unix::Signal; 2]);

impl Signals {
    /// Installs the handlers. Returns `None` if a signal has arrived in the meantime.
    pub(crate) fn install() -> io::Result<Option<Self>> {
        Self::install_with(unix::signal)
    }

    fn install_with(
        listen: impl Fn(unix::SignalKind) -> io::Result<unix::Signal>,
    ) -> io::Result<Option<Self>> {
        let _installing = INSTALLING.lock().unwrap_or_else(PoisonError::into_inner);
        let before = RECEIVED.load(Ordering::SeqCst);
        let install = |signal: Signal| {
            count_unless_handled(signal)?;
            listen(unix::SignalKind::from_raw(signal as c_int))
        };
        let listeners = Self([install(SIGTERM)?, install(SIGINT)?]);
        Ok((RECEIVED.load(Ordering::SeqCst) == before).then_some(listeners))
    }

    /// Waits for the next signal.
    ///
    /// # Cancel safety
    /// No signal is lost.
    pub(crate) async fn next(&mut self) {
        let [terminate, interrupt] = &mut self.0;
        tokio::select! {
            _ = terminate.recv() => {}
            _ = interrupt.recv() => {}
        }
    }
}

extern "C" fn count(_: c_int) {
    RECEIVED.fetch_add(1, Ordering::SeqCst);
}

/// Installs [`count`] if the signal would terminate the process. An application's own handler is retained.
#[expect(unsafe_code, reason = "there is no safe way to install a handler that tokio calls")]
fn count_unless_handled(signal: Signal) -> io::Result<()> {
    if !has_default_action(signal)? {
        return Ok(());
    }
    let counting = SigAction::new(SigHandler::Handler(count), SaFlags::SA_RESTART, SigSet::empty());
    // SAFETY: `count` only updates an atomic integer, which is async-signal-safe.
    let previous = unsafe { sigaction(signal, &counting) }?;
    if !matches!(previous.handler(), SigHandler::SigDfl) {
        // SAFETY: another thread has installed this action since the check, and it is restored unchanged.
        unsafe { sigaction(signal, &previous) }?;
    }
    Ok(())
}

#[expect(unsafe_code, reason = "nix cannot read a signal's action without replacing it")]
fn has_default_action(signal: Signal) -> io::Result<bool> {
    let mut action = MaybeUninit::<libc::sigaction>::zeroed();
    // SAFETY: without a new action, the call only writes to `action`.
    Errno::result(unsafe { libc::sigaction(signal as c_int, ptr::null(), action.as_mut_ptr()) })?;
    // SAFETY: any bytes are a valid `sigaction`, and all of them are initialized.
    Ok(unsafe { action.assume_init() }.sa_sigaction == libc::SIG_DFL)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use nix::sys::signal::raise;
    use tokio::time::timeout;

    use super::*;

    // Handlers belong to the process, so the cases share one test.
    #[tokio::test]
    async fn no_signal_is_lost_and_none_counts_twice() {
        let interrupted = Signals::install_with(|kind| {
            if kind == unix::SignalKind::terminate() {
                raise(SIGTERM)?;
            }
            unix::signal(kind)
        });
        assert!(interrupted.expect("the handlers are installed").is_none());

        let mut application = unix::signal(unix::SignalKind::terminate()).expect("a listener");
        let mut signals = Signals::install().expect("the handlers are installed").expect("no new signal");
        raise(SIGTERM).expect("the signal is sent");
        let both = async { tokio::join!(signals.next(), application.recv()) };
        timeout(Duration::from_secs(10), both).await.expect("both listeners receive the signal");
        assert!(timeout(Duration::from_millis(50), signals.next()).await.is_err());
    }
}
