//! Flags, the configuration file, and their defaults.

pub(crate) mod file; // the file of `--config`
pub(crate) mod flags;
pub(crate) mod memory;
// `kvnode config`, and rules for several settings together // the default of `--max-data-bytes`
pub(crate) mod settings;
