//! A file for `taskd task submit --batch`.

#![no_main]

libfuzzer_sys::fuzz_target!(|input: &[u8]| cli::check_batch(input));
