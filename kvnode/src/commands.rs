//! The subcommands.

pub(crate) mod certs; // `kvnode certs`
pub(crate) mod dev; // `kvnode dev`
pub(crate) mod dump; // `kvnode dump`
pub(crate) mod first_admin; // `--admin-token-file`
pub(crate) mod first_position; // where a restored or recovered cluster begins
pub(crate) mod found; // `kvnode found`
pub(crate) mod init; // `kvnode init`
pub(crate) mod join; // `kvnode init --join`
pub(crate) mod recover; // `kvnode recover`
pub(crate) mod restore; // `kvnode restore`
pub(crate) mod run; // `kvnode run`
