//! A connection to a node's port or socket: frames, hello, requests.

#![no_main]

#[path = "../../../crates/proto/listener/tests/fuzz/connection.rs"]
mod connection;

libfuzzer_sys::fuzz_target!(|input: &[u8]| {
    connection::check(input);
});
