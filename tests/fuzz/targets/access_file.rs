//! The file of access rules.

#![no_main]

#[path = "../../../crates/proto/access/tests/fuzz/access_file.rs"]
mod access_file;

libfuzzer_sys::fuzz_target!(|input: &[u8]| access_file::check(input));
