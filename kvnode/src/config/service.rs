//! Gives `kvnode config` the environment that `packaging/systemd/kvnode@.service` gives a node.

use std::io::ErrorKind;
use std::os::unix::process::CommandExt as _;
use std::path::PathBuf;
use std::process::Command;

use clap::ArgMatches;
use clap::parser::ValueSource;
use cli::Service;

use crate::commands::run::own_program;
use crate::config::file::ConfigFile;
use crate::exit::{Exit, Failure, OrExit, warn};

/// The environment variable that a node sets when it runs `kvnode config check` on itself. The user
/// and the unit's own variables are then right already.
pub(crate) const RUN_BY_NODE: &str = "KVRAFT_RUN_BY_NODE";

/// The environment variable that marks a process as already having the environment of the service.
const ENTERED: &str = "KVRAFT_SERVICE_ENTERED";

pub(crate) fn is_run_by_node() -> bool {
    std::env::var_os(RUN_BY_NODE).is_some()
}

/// Re-executes this process with the environment of a systemd service, if the flags name the data
/// directory or configuration file of one. The parser of the command line reads variables only from
/// the environment of its own process.
pub(crate) fn enter(flags: &ArgMatches, file: &ConfigFile) -> Result<(), Failure> {
    let is_given = flags.value_source("data_dir") != Some(ValueSource::DefaultValue);
    let path = flags.get_one::<PathBuf>("data_dir").filter(|_| is_given).or(file.path.as_ref());
    let service = path.and_then(|path| Service::of(path));
    let Some(service) = service.filter(|_| std::env::var_os(ENTERED).is_none()) else {
        return Ok(());
    };
    let mut command = Command::new(own_program());
    command.args(std::env::args_os().skip(1));
    if !is_run_by_node() {
        command.env_clear().env("KVNODE_CONFIG", format!("-{}", service.config_file()));
        command.current_dir("/").args(["--data-dir", &service.data_dir()]);
        for path in file.path.iter().flat_map(std::path::absolute) {
            command.arg("--config").arg(path);
        }
    }
    match service.variables() {
        Ok(variables) => _ = command.envs(variables),
        Err(error) if error.kind() == ErrorKind::NotFound => {}
        Err(error) if error.kind() == ErrorKind::InvalidData => {
            return Err(error).or_exit(Exit::Config, || service.environment_file());
        }
        Err(error) => warn(format_args!("{} is not checked: {error}", service.environment_file())),
    }
    Err(command.env(ENTERED, "1").exec()).or_exit(Exit::Io, || "cannot run this program again")
}
