//! The shim as a separate binary, for tests and for applications that embed the runner but cannot act as their own shim.

use std::process::ExitCode;

fn main() -> ExitCode {
    runner::shim::main(std::env::args_os().skip(1))
}
