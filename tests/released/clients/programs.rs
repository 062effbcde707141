//! Runs the Rust program of each release with the current library. `build.rs` generates a module
//! `release_N` for each of them, so that one executable contains them all.

#![expect(
    clippy::all,
    reason = "rules such as the ban on `tokio::spawn` do not apply to the programs of users"
)]

use std::fmt::Debug;

include!(concat!(env!("OUT_DIR"), "/programs.rs"));

fn check<E: Debug>(release: u32, result: Result<(), E>) {
    if let Err(error) = result {
        panic!(
            "promise 1 (what was written for release {release} keeps working): its program failed: {error:?}"
        );
    }
}
