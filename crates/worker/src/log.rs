//! Copies the output of the application's logger to the log of the current attempt.

use std::io::{self, Write};

use crate::context::ATTEMPT;

/// Returns a writer that passes everything to `inner`, and copies it to the log of the attempt that is
/// writing, without colors. Operators read that log with `taskd task logs`.
///
/// The attempt is determined at each write, so all threads can share one writer. The logger must write on the
/// thread that logs, which a non-blocking appender does not; make such an appender `inner` instead.
pub fn log_writer<W: Write>(inner: W) -> impl Write {
    LogWriter(inner)
}

struct LogWriter<W>(W);

impl<W: Write> Write for LogWriter<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        // Outside of an attempt, there is no log.
        let _ = ATTEMPT.try_with(|attempt| attempt.output.log(bytes));
        self.0.write_all(bytes).map(|()| bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.0.flush()
    }
}
