//! Tests that give the checker recordings whose correct verdict is known.

mod bad; // good recordings with one wrong result, for every kind of violation
mod brute; // compares short recordings with a search through all orders
mod format; // recordings as text
mod good; // recordings of a single copy are never rejected
mod make; // random recordings of a single copy
mod positions_and_versions; // recordings in which only some operations have them
mod several; // operations on several keys
mod timeouts; // recordings with many writes of unknown outcome
