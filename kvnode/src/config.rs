//! Flags, the configuration file, and their defaults.

pub(crate) mod file; // the file of `--config`
pub(crate) mod flags; // the command line
pub(crate) mod memory; // the default of `--max-data-bytes`
pub(crate) mod settings; // `kvnode config`, and rules for several settings together
