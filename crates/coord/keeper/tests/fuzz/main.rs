//! Fuzz tests: no input causes a panic or an invalid response.
//!
//! Each target first runs the inputs in `corpus/`, and then mutated and random inputs for two seconds. An input that triggers a
//! new behavior is mutated further. Targets report these behaviors themselves in place of compiler-instrumented coverage, so only
//! `cargo test` is needed.
//!
//! `KEEPER_FUZZ_SECONDS=600` extends the search. `KEEPER_FUZZ_KEEP=1` adds inputs with new behavior to the corpus. A failing
//! input is shrunk and saved to a file whose path is printed; move it into the corpus to run it first in later runs.

mod connections;
mod decoder;
mod entropy;
mod hunt;
mod requests;

/// Fuzzes the codec in both directions.
#[test]
fn decoder() {
    hunt::hunt("decoder", 512, decoder::check);
}

/// Fuzzes a core with several connections, from their first byte to the last expiry.
#[test]
fn connections() {
    hunt::hunt("connections", 1024, connections::check);
}
