//! A fuzz target that reads arbitrary bytes as the names and the objects of an archive.
#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| kvarchive::fuzz::check(bytes));
