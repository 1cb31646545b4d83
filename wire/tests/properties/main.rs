//! Property tests of the encoders and decoders, with random values and random bytes.

mod allocation; // no bytes make a decoder take memory out of proportion
mod any_bytes; // no bytes make it panic, or accept what no encoder wrote
#[path = "../../../tests/fuzz/checks.rs"]
mod checks; // shared with the fuzz targets
mod recorded; // frames of earlier versions are read
mod round_trips; // what is written is read back
mod strategies; // any well-formed value of each type
