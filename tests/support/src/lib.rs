//! Helpers for the tests of all crates. This crate has no dependencies, because `xtask` uses it,
//! too.

pub mod effort; // how many seeds and rounds a test runs
pub mod host; // what tests need from the machine
pub mod saved; // the forms in which a text is saved
