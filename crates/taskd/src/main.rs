//! The `taskd` program: the daemon and its command line.

use std::process::ExitCode;

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    let mut args = std::env::args_os();
    // Helper processes of the daemon. They have to start quickly, so they skip the command line's parser.
    match args.nth(1) {
        Some(command) if command == "shim" => return runner::shim::main(args),
        Some(command) if command == "vip-guard" => return vip::guard::main(),
        Some(command) if command == "serve" || command == "keeper" => {
            if let Some(code) = runner::shim::reap_if_pid_1() {
                return code;
            }
            // Returns freed pages to the kernel immediately. With a delay, small allocations reuse pages that are still fully
            // resident, and a server's memory grows toward the sum of its threads' peaks.
            mimalloc::option_set(mimalloc::sys::mi_option_purge_delay, 0);
        }
        _ => {}
    }
    cli::main().into()
}
