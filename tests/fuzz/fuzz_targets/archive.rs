//! A fuzz target that gives arbitrary bytes to `kvarchive`, as the names or the contents of the
//! files in an archive.
#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| kvarchive::fuzz::check(bytes));
