//! Tests that run the real `kvcli` against fake nodes.

mod backups; // `kvcli backup`
mod bench; // `kvcli bench`
mod conditions; // `cas` and `incr`
mod doctor; // `kvcli doctor`
mod dumping; // `kvcli dump`
mod exit_codes; // every exit code
mod fake; // a fake node, which a test controls
mod finding; // lists of endpoints of which only one serves
mod loading; // `kvcli load`
mod modes; // every command in every output mode
mod namespaces; // `--namespace`
mod program; // runs kvcli
mod reading; // `scan`, and stale reads
mod resumed_load; // a load that is resumed while its earlier writes may still arrive
mod resuming; // a write whose reply was lost
mod settings_files; // `kvcli.toml`, and `kvcli config`
mod shell; // `kvcli shell`
mod status; // `kvcli status` and `wait`
mod values; // values and keys of any bytes
