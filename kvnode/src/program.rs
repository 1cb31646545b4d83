//! Runs the subcommands and sets the exit code.

use std::ffi::OsString;
use std::process::ExitCode;

use clap::FromArgMatches as _;
use cli::Program;

use crate::commands::{certs, dev, dump, found, init, recover, restore, run};
use crate::config::file::{ConfigFile, run_flags};
use crate::config::flags::{Cli, Command, ConfigCommand, unknown_variables};
use crate::config::{check, service, settings};
use crate::exit::{Exit, Failure, warn};
use crate::logs::logging;

const PROGRAM: Program = Program {
    definition: || crate::config::flags::definition(|flag| flag),
    usage_code: Exit::Usage as u8,
    report: logging::finish_with,
    completers: None,
};

/// Runs `kvnode` with the arguments of this process.
pub fn main() -> ExitCode {
    PROGRAM.run(|| {
        run_command().inspect(|_| logging::finish()).unwrap_or_else(|failure| PROGRAM.fail(failure))
    })
}

fn run_command() -> Result<u8, Failure> {
    for warning in unknown_variables() {
        warn(warning);
    }
    let arguments: Vec<OsString> = std::env::args_os().collect();
    let file = ConfigFile::named_by(&arguments)?;
    let matches = crate::config::flags::definition(|flag| file.complete(flag))
        .try_get_matches_from(arguments);
    let (matches, mut cli) = match matches
        .and_then(|matches| Cli::from_arg_matches(&matches).map(|cli| (matches, cli)))
    {
        Ok(parsed) => parsed,
        Err(error) if error.use_stderr() && logging::is_journal() => {
            let message = cli::printable_usage(error).to_string();
            let message = message.trim_start_matches("error: ").trim_end().replace('\n', "\n  ");
            return Err(Exit::Usage.with_message(message));
        }
        Err(error) => return Ok(PROGRAM.print_usage(error)),
    };
    if let Some(flags) = run_flags(&matches) {
        if matches!(cli.command, Some(Command::Config(_))) {
            service::enter(flags, &file)?;
        }
        settings::check(flags, &file)?;
        match &mut cli.command {
            Some(Command::Run(args)) => {
                args.tuning.reported = settings::reported(flags, &file);
                args.tuning.config_files = Some(Vec::from_iter(file.path.clone()));
            }
            Some(Command::Config(ConfigCommand::Check)) => {
                check::check(flags, &file)?;
                settings::say_valid(&file);
            }
            Some(Command::Config(ConfigCommand::Show)) => settings::show(flags, &file),
            _ => {}
        }
    }
    match cli.command {
        None => {
            eprint!("{}", crate::config::flags::HINT);
            return Ok(Exit::Usage.into());
        }
        Some(Command::Init(args)) => init::init(&args)?,
        Some(Command::Run(args)) => run::run(&args)?,
        Some(Command::Found { data_dir }) => found::found(data_dir)?,
        Some(Command::Config(_)) => {}
        Some(Command::Dev(args)) => dev::dev(&args)?,
        Some(Command::Certs(command)) => certs::certs(&command)?,
        Some(Command::Recover(args)) => recover::recover(&args)?,
        Some(Command::Restore(args)) => restore::restore(&args)?,
        Some(Command::Dump(args)) => dump::dump(&args)?,
    }
    Ok(0)
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    #[test]
    fn a_panic_exits_with_code_70_and_is_reported_as_a_bug() {
        const CHILD: &str = "KVNODE_TEST_PANICS";
        if std::env::var_os(CHILD).is_some() {
            _ = super::PROGRAM.run(|| panic!("as this test wants it"));
        }
        let mut again = Command::new(std::env::current_exe().unwrap());
        again
            .args([
                "--exact",
                "program::tests::a_panic_exits_with_code_70_and_is_reported_as_a_bug",
                "--nocapture",
            ])
            .env(CHILD, "1");
        let output = again.output().unwrap();
        let stderr = String::from_utf8_lossy(&output.stderr);
        assert_eq!(output.status.code(), Some(70), "{stderr}");
        assert!(
            stderr.contains("kvnode: this is a bug") && stderr.contains("as this test wants it"),
            "{stderr}"
        );
    }
}
