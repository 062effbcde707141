//! Terminates a process whose code cannot be stopped otherwise.

use std::io::Write as _;
use std::sync::mpsc;
use std::time::Duration;

/// The exit code, which is also that of a hung `taskd`.
const EXIT_HUNG: i32 = 70;

/// The timeout for printing the reason. Hung code may hold the lock of standard error.
const PRINT_TIMEOUT: Duration = Duration::from_millis(50);

/// Prints `reason` to standard error, and exits without running exit handlers, which could block.
pub fn terminate(reason: &str) -> ! {
    let line = format!("taskd: terminating the process: {reason}\n");
    let (sender, printed) = mpsc::channel();
    let _ =
        std::thread::Builder::new().spawn(move || sender.send(std::io::stderr().write_all(line.as_bytes())));
    let _ = printed.recv_timeout(PRINT_TIMEOUT);
    signal_hook::low_level::exit(EXIT_HUNG)
}
