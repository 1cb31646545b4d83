//! Reads values and lines from arguments, files and pipes.

pub(crate) mod lines; // the format of dumps
pub(crate) mod question; // asks for confirmation
pub(crate) mod value; // reads values from arguments, files and pipes
