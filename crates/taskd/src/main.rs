//! The `taskd` binary: the daemon and its command line.

use std::process::ExitCode;

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    let mut args = std::env::args_os();
    // The daemon and its units start these commands. They skip the parser, so that they start quickly.
    match args.nth(1) {
        Some(command) if command == "shim" => return runner::shim::main(args),
        Some(command) if command == "vip-guard" => return vip::guard::main(),
        Some(command) if command == "reload-node" => return cli::reload_node(args).into(),
        Some(command) if command == "serve" || command == "keeper" => {
            if let Some(code) = runner::shim::reap_if_pid_1() {
                return code;
            }
            // Returns freed pages to the kernel after 10 ms, which lets consecutive commits reuse their buffers. With the default
            // delay, small allocations occupy fully resident pages, and memory grows toward the sum of the threads' peaks.
            if std::env::var_os("MIMALLOC_PURGE_DELAY").is_none() {
                mimalloc::option_set(mimalloc::sys::mi_option_purge_delay, 10);
            }
        }
        _ => {}
    }
    cli::main(|| mimalloc::collect(true)).into()
}
