//! Stops the build with one message on unsupported systems.

fn main() {
    println!("cargo::rerun-if-changed=build.rs");
    if std::env::var("CARGO_CFG_TARGET_OS").is_ok_and(|system| system != "linux") {
        println!(
            "cargo::error=taskd builds and runs only on Linux; use a virtual machine or a container \
             (docs/guides/containers.md)"
        );
    }
}
