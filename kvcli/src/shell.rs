//! `kvcli shell`, also used by the demo: each line is a command.
//!
//! All commands share one clerk, so only the first one waits for a connection. Lines are split like
//! in `sh`, without variables and the like. On a terminal there are history and completion, and the
//! shell continues after errors. Otherwise the lines are a script: the first exit code above 1 ends
//! it and becomes the shell's own. The demo runs each command as a process of its own, and adds
//! commands for its nodes.

mod completion; // completion of commands, options and keys
mod prompt; // reads lines from a terminal

use std::ffi::OsString;
use std::io::{self, BufRead, BufReader, IsTerminal as _, Read as _, Write as _};

use anyhow::Context as _;
use clerk::{Namespace, Options};
use cli::words;

use self::completion::Completion;
use self::prompt::Prompt;
use crate::client::shared_clerk::SharedClerk;
use crate::command_line::settings::Settings;
use crate::command_line::settings_files::SettingsFiles;
use crate::command_line::{self, Cli, Command, Global, Mode};
use crate::commands;
use crate::demo::Controls;
use crate::exit::{self, report};
use crate::failure::Failure;
use crate::output::say;

/// The maximum length of a line of a script, in bytes. It has room for a `cas` with two of the
/// largest values, however they are quoted.
const LINE_LEN_MAX: usize = 12 << 20;

const HELP: &str = "In this shell:
  help [COMMAND]   describe a command and its options
  exit, quit       leave it (also: Ctrl-D)";

struct Shell<'a> {
    /// The global options that the shell was started with, which are the defaults for its commands.
    global: &'a Global,
    /// The settings files as read when the shell started, so that editing them cannot switch a
    /// running shell to another cluster.
    files: &'a SettingsFiles,
    shared_clerk: SharedClerk,
    is_script: bool,
}

/// A line of the shell's input, split into words and classified.
#[derive(Debug)]
enum Line {
    Nothing,
    Help,
    Exit,
    Command(Vec<OsString>),
}

/// The action that the shell takes for a line of input.
enum Step {
    /// The line has been handled already, with this exit code.
    Done(u8),
    /// A command must be run. It is given both parsed and as the words of the line.
    Run(Box<Cli>, Vec<OsString>),
    End,
}

/// Runs `kvcli shell` until its input ends, and returns the exit code. Fails if the input cannot be
/// read.
pub(crate) fn run(global: &Global, settings: &Settings) -> Result<u8, Failure> {
    let is_script = !(io::stdin().is_terminal() && io::stdout().is_terminal());
    let shell =
        Shell { global, files: &settings.files, shared_clerk: SharedClerk::default(), is_script };
    if is_script {
        return shell.script();
    }
    let endpoints = settings.endpoints.clone();
    let namespace = settings.namespace.clone();
    let completion = Completion {
        endpoints,
        namespace,
        options: settings.tls.options(settings.mode)?,
        controls: Vec::new(),
        nodes: Vec::new(),
    };
    shell
        .run_interactive(completion, None)
        .context("cannot read from the terminal")
        .map_err(Failure::Local)
}

/// Runs the interactive shell of the demo, which also has commands for its nodes.
pub(crate) fn run_in_demo(controls: &mut Controls<'_>) -> anyhow::Result<()> {
    let shell = Shell {
        global: &Global::default(),
        files: &SettingsFiles::default(),
        shared_clerk: SharedClerk::default(),
        is_script: false,
    };
    let completion = Completion {
        endpoints: controls.endpoints(),
        namespace: Namespace::default(),
        options: Options::default(),
        controls: controls.commands(),
        nodes: controls.nodes(),
    };
    shell.run_interactive(completion, Some(controls)).map(|_| ())
}

impl Shell<'_> {
    fn script(&self) -> Result<u8, Failure> {
        let input = text::stream(io::stdin()).map_err(|error| Failure::Local(error.into()))?;
        let mut input = BufReader::new(input);
        for number in 1.. {
            let Some(line) = read_line(&mut input, number)? else { break };
            let code = match self.interpret(line.as_bytes(), "") {
                Step::End => return Ok(0),
                Step::Done(code) => code,
                Step::Run(cli, _) => self.run(*cli),
            };
            if code > exit::NO {
                return Ok(code);
            }
        }
        Ok(0)
    }

    fn run_interactive(
        &self,
        completion: Completion,
        mut demo: Option<&mut Controls<'_>>,
    ) -> anyhow::Result<u8> {
        let mut prompt = Prompt::new(completion)?;
        loop {
            let read = prompt
                .line(|is_read| demo.as_ref().map_or(Ok(()), |demo| demo.wait_readable(is_read)))?;
            let Some(line) = read else { return Ok(0) };
            if let Some(demo) = &mut demo
                && line.trim_start().starts_with('\\')
            {
                demo.run(&line)?;
                continue;
            }
            let code = match self
                .interpret(line.as_bytes(), demo.as_ref().map_or("", |_| Controls::HELP))
            {
                Step::End => return Ok(0),
                Step::Done(code) => code,
                Step::Run(cli, words) => match &mut demo {
                    Some(demo) => demo.kvcli(&words)?,
                    None => self.run(*cli),
                },
            };
            match code {
                0 => {}
                exit::CLOSED_PIPE => return Ok(code),
                // The error was printed to stderr; scripts would see this number.
                code => writeln!(io::stderr(), "[exit {code}]")?,
            }
        }
    }

    /// Parses a line, prints help or a usage error if that is all it needs, and returns what to do
    /// next. `more_help` is printed after the help of the shell.
    fn interpret(&self, line: &[u8], more_help: &str) -> Step {
        let mode = self.error_mode();
        let refuse = |why: String| Step::Done(report(Err(Failure::Usage(why)), mode));
        let words = match parse(line) {
            Ok(Line::Nothing) => return Step::Done(0),
            Ok(Line::Exit) => return Step::End,
            Ok(Line::Help) => {
                let help = command_line::definition().render_help();
                return Step::Done(report(
                    say(|out| writeln!(out, "{help}\n{HELP}{more_help}")).map(|()| 0),
                    mode,
                ));
            }
            Ok(Line::Command(words)) => words,
            Err(why) => return refuse(why),
        };
        let mut line = vec!["kvcli".into()];
        line.extend(words.iter().cloned());
        let cli = match crate::command_line::parse::parse(&line) {
            Ok(cli) => cli,
            Err(error) => return Step::Done(exit::report_parse_error(&error, &line, mode)),
        };
        match &cli.command {
            // The demo blocks all signals permanently.
            Command::Shell | Command::Demo(_) => {
                refuse(format!("{}: not in a shell", cli.command.name()))
            }
            command if self.is_script && command.reads_stdin() => refuse(format!(
                "{}: in a script, standard input is the script: give what it would read there, or \
                 a file",
                command.name()
            )),
            _ => Step::Run(Box::new(cli), words),
        }
    }

    fn error_mode(&self) -> Mode {
        exit::error_mode(self.global.output.as_deref(), Some(self.files))
    }

    /// Runs a command in this process, and returns its exit code.
    fn run(&self, cli: Cli) -> u8 {
        let files = match &cli.global.config {
            Some(file) => SettingsFiles::read(Some(file)),
            None => Ok(self.files.clone()),
        };
        let global = Global {
            endpoints: cli.global.endpoints.or_else(|| self.global.endpoints.clone()),
            timeout: cli.global.timeout.or_else(|| self.global.timeout.clone()),
            output: cli.global.output.or_else(|| self.global.output.clone()),
            namespace: cli.global.namespace.or_else(|| self.global.namespace.clone()),
            tls: cli.global.tls.or(&self.global.tls),
            config: cli.global.config.or_else(|| self.global.config.clone()),
            resume: cli.global.resume,
        };
        exit::run(
            Cli { global, command: cli.command },
            files,
            &self.shared_clerk,
            |command, settings| commands::run(command, settings).map(|()| 0),
        )
    }
}

/// Reads line `number` of a script, or returns `None` at its end.
fn read_line(input: &mut impl BufRead, number: usize) -> Result<Option<String>, Failure> {
    let mut line = Vec::new();
    let read = input.take(LINE_LEN_MAX as u64 + 1).read_until(b'\n', &mut line);
    match read.context("cannot read standard input").map_err(Failure::Local)? {
        0 => Ok(None),
        1..=LINE_LEN_MAX => String::from_utf8(line)
            .map(Some)
            .map_err(|_| Failure::Usage(text::NotText { line: number }.to_string())),
        _ => Err(Failure::Usage(format!("line {number} has more than {} MiB", LINE_LEN_MAX >> 20))),
    }
}

fn parse(line: &[u8]) -> Result<Line, String> {
    let mut words = words::split_script_line(line.trim_ascii())?;
    // A command copied from elsewhere begins with the program's name.
    if words.first().is_some_and(|word| word == "kvcli") && words.len() > 1 {
        words.remove(0);
    }
    Ok(match words.as_slice() {
        [] => Line::Nothing,
        [only] if only == "exit" || only == "quit" => Line::Exit,
        [only] if only == "help" => Line::Help,
        _ => Line::Command(words),
    })
}

#[cfg(test)]
mod tests {
    use std::os::unix::ffi::OsStringExt as _;

    use super::*;

    fn command(line: &str) -> Vec<String> {
        match parse(line.as_bytes()) {
            Ok(Line::Command(words)) => {
                words.into_iter().map(|word| String::from_utf8(word.into_vec()).unwrap()).collect()
            }
            other => panic!("{line}: {other:?}"),
        }
    }

    #[test]
    fn a_shell_line_is_parsed_as_a_command_with_or_without_a_leading_kvcli() {
        assert_eq!(command("put k 'a  b' \"c\"\n"), ["put", "k", "a  b", "c"]);
        assert_eq!(command("  kvcli get k"), ["get", "k"]);
        assert_eq!(command("kvcli"), ["kvcli"], "no command: an error that says so");
        assert_eq!(command("put k '#'"), ["put", "k", "#"]);
        assert_eq!(command("help put"), ["help", "put"]);
    }

    #[test]
    fn blank_lines_and_comments_are_skipped_and_exit_ends_the_shell() {
        for line in ["", "   \t\n", "# put k v", "  #"] {
            assert!(matches!(parse(line.as_bytes()), Ok(Line::Nothing)), "{line:?}");
        }
        for line in ["exit\n", "quit", "kvcli exit"] {
            assert!(matches!(parse(line.as_bytes()), Ok(Line::Exit)), "{line:?}");
        }
        assert!(parse(b"put k 'v").is_err());
    }
}
