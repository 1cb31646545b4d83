//! The main function. `commands` implements the commands, `exit` defines the exit codes.

use std::ffi::OsString;
use std::process::ExitCode;

use cli::Program;

use crate::client::shared_clerk::SharedClerk;
use crate::command_line::settings_files::SettingsFiles;
use crate::command_line::sources;
use crate::command_line::{self, Cli, Command, Global, Mode, parse};
use crate::{commands, completion, demo, exit, output, shell, supervisor};

const PROGRAM: Program = Program {
    definition: command_line::definition,
    usage_code: exit::USAGE,
    report: report_bug,
    completers: Some(completion::COMPLETERS),
};

/// Runs `kvcli` with the arguments of this process.
pub fn main() -> ExitCode {
    PROGRAM.run(run_command)
}

fn run_command() -> u8 {
    let words: Vec<OsString> = std::env::args_os().collect();
    if words.first().is_some_and(|name| name == supervisor::NAME) {
        return exit::report(supervisor::main(&words[1..]), Mode::Plain);
    }
    if let [_, option, arguments @ ..] = &words[..]
        && option == completion::OPTION
    {
        return completion::main(arguments);
    }
    match parse::parse(&words) {
        // The demo starts its own cluster, so it needs no settings.
        Ok(Cli { command: Command::Demo(args), .. }) => demo::run(&args, shell::run_in_demo),
        Ok(cli) => {
            let global = cli.global.clone();
            let files = SettingsFiles::read(global.config.as_deref());
            let mode = exit::error_mode(global.output.as_deref(), files.as_ref().ok());
            for warning in cli::unknown_variables("KVCLI_", &sources::variables()) {
                output::warn(mode, &warning);
            }
            if let Some(warning) = files.as_ref().ok().and_then(|it| overridden(&global, it)) {
                output::warn(mode, &warning);
            }
            exit::run(cli, files, &SharedClerk::default(), |command, settings| match command {
                Command::Shell => shell::run(&global, settings),
                command => commands::run(command, settings).map(|()| 0),
            })
        }
        Err(error) => exit::report_parse_error(&error, &words, exit::error_mode(None, None)),
    }
}

/// Returns a warning if `KVCLI_ENDPOINTS`, which the user may have forgotten, overrides different
/// endpoints in the file given with `--config`.
fn overridden(global: &Global, files: &SettingsFiles) -> Option<String> {
    if global.config.is_none() || global.endpoints.is_some() {
        return None;
    }
    let in_file = files.iter().find_map(|file| file.get("endpoints"))?;
    let variable = std::env::var("KVCLI_ENDPOINTS").ok()?;
    (!variable.is_empty() && variable != in_file.text)
        .then(|| format!("warning: KVCLI_ENDPOINTS overrides the endpoints in {}", in_file.origin))
}

fn report_bug(message: &str) {
    output::warn(Mode::Plain, message);
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    #[test]
    fn a_panic_exits_with_code_70_and_is_reported_as_a_bug() {
        const CHILD: &str = "KVCLI_TEST_PANICS";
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
            stderr.contains("kvcli: this is a bug") && stderr.contains("as this test wants it"),
            "{stderr}"
        );
    }
}
