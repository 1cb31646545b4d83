//! Gives `kvnode config` the environment that `packaging/systemd/kvnode@.service` gives a node.

use std::io::{self, ErrorKind};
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
    match variables(&service) {
        Ok(variables) => _ = command.envs(variables),
        Err(error) if error.kind() == ErrorKind::NotFound => {}
        Err(error) => warn(format_args!("{} is not checked: {error}", service.environment_file())),
    }
    Err(command.env(ENTERED, "1").exec()).or_exit(Exit::Io, || "cannot run this program again")
}

/// Returns the settings in the environment file of a service.
pub(crate) fn variables(service: &Service) -> io::Result<Vec<(String, String)>> {
    std::fs::read_to_string(service.environment_file()).map(|text| parse(&text))
}

/// Parses the `KVNODE_` variables of an environment file. Supports the comments, continued lines
/// and quoted values of `EnvironmentFile=`, but no escapes.
fn parse(text: &str) -> Vec<(String, String)> {
    let variable = |line: &str| {
        let (name, value) =
            line.split_once('=').map(|(name, value)| (name.trim(), value.trim()))?;
        let inside = |quote| value.strip_prefix(quote)?.strip_suffix(quote);
        let value = inside('"').or(inside('\'')).unwrap_or(value);
        name.starts_with("KVNODE_").then(|| (name.to_owned(), value.to_owned()))
    };
    text.replace("\\\n", "").lines().filter_map(variable).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn environment_files_are_parsed_with_comments_quotes_and_continued_lines() {
        let found = parse("#KVNODE_A=1\n KVNODE_B = \"a b\" \nPATH=/\nKVNODE_C=n1=h,\\\nn2=i\n");
        let expected = [("KVNODE_B", "a b"), ("KVNODE_C", "n1=h,n2=i")];
        assert_eq!(found, expected.map(|(name, value)| (name.to_owned(), value.to_owned())));
    }
}
