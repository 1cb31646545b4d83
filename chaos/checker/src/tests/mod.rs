//! Histories with a known verdict.

mod bad; // good histories with one wrong result, for every kind of violation
mod brute; // compares short histories with a search through all orders
mod format; // histories as text
mod good; // histories of a single copy are never rejected
mod make; // random histories of a single copy
mod positions_and_versions; // histories in which only some operations have them
mod several; // operations on several keys
