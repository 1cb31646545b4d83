//! Flags, the configuration file, and their defaults.

pub(crate) mod addresses; // which sockets to listen on
pub(crate) mod check; // what a start needs besides valid settings
pub(crate) mod file; // the file of `--config`
pub(crate) mod flags; // the command line
pub(crate) mod memory; // the default of `--max-data-bytes`
pub(crate) mod service; // the environment of a packaged node
pub(crate) mod settings; // `kvnode config`, and rules for several settings together
