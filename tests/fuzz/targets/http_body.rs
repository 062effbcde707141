//! The body of an HTTP request: framing, size limit, JSON, tasks and schedules.

#![no_main]

libfuzzer_sys::fuzz_target!(|input: &[u8]| web::fuzz::check(input));
