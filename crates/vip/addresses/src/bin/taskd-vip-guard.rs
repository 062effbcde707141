//! The guard as a separate binary, for tests and for applications that embed virtual IPs but cannot run as their own guard.

use std::process::ExitCode;

fn main() -> ExitCode {
    addresses::guard::main()
}
