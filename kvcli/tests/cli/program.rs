//! Functions that run `kvcli` and capture its output.

use std::ffi::OsStr;
use std::io::Write;
use std::process::{Command, Output, Stdio};
use std::thread;

use crate::fake::Fake;

/// The exit code and output of a run of `kvcli`.
#[derive(Debug)]
pub(crate) struct CommandOutput {
    /// The exit code, or `None` if a signal killed the process.
    pub(crate) code: Option<i32>,
    pub(crate) stdout: Vec<u8>,
    pub(crate) stderr: String,
}

impl CommandOutput {
    /// Asserts that the process has exited with `code`.
    #[track_caller]
    pub(crate) fn expect(self, code: i32) -> CommandOutput {
        assert_eq!(self.code, Some(code), "{self:?}");
        self
    }

    /// Returns standard output as text.
    pub(crate) fn text(&self) -> String {
        String::from_utf8_lossy(&self.stdout).into_owned()
    }

    /// Parses standard error as one JSON document, and panics if it is anything else.
    pub(crate) fn error(&self) -> serde_json::Value {
        serde_json::from_str(&self.stderr).unwrap_or_else(|error| panic!("{error}: {self:?}"))
    }

    /// Returns the arguments of the command that `kvcli` has suggested for safely finishing a write
    /// of unknown outcome. Panics if there is none.
    pub(crate) fn finish(&self) -> String {
        let line =
            self.stderr.lines().find_map(|line| line.strip_prefix("finish safely with: kvcli "));
        line.unwrap_or_else(|| panic!("no such line: {self:?}")).to_string()
    }
}

impl From<Output> for CommandOutput {
    fn from(output: Output) -> CommandOutput {
        CommandOutput {
            code: output.status.code(),
            stdout: output.stdout,
            stderr: String::from_utf8_lossy(&output.stderr).into_owned(),
        }
    }
}

/// Returns a command that runs `kvcli` without the settings from the test's environment.
pub(crate) fn command() -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_kvcli"));
    for variable in ["KVCLI_ENDPOINTS", "KVCLI_TIMEOUT", "KVCLI_OUTPUT", "KVCLI_NAMESPACE"] {
        command.env_remove(variable);
    }
    for about_colours in ["CI", "CLICOLOR", "CLICOLOR_FORCE"] {
        command.env_remove(about_colours);
    }
    command.env("KVCLI_CONFIG", "/dev/null").env("NO_COLOR", "1").stdin(Stdio::null());
    command
}

/// Runs `kvcli` with these arguments, and no preset endpoints.
pub(crate) fn run<A: AsRef<OsStr>>(args: impl IntoIterator<Item = A>) -> CommandOutput {
    command().args(args).output().expect("kvcli runs").into()
}

/// Runs `kvcli` with `nodes` as its endpoints.
pub(crate) fn run_at<A: AsRef<OsStr>>(
    nodes: &[&Fake],
    args: impl IntoIterator<Item = A>,
) -> CommandOutput {
    command_at(nodes).args(args).output().expect("kvcli runs").into()
}

/// Returns a command that runs `kvcli` with `nodes` as its endpoints.
pub(crate) fn command_at(nodes: &[&Fake]) -> Command {
    let mut command = command();
    let addresses: Vec<&str> = nodes.iter().map(|node| node.address.as_str()).collect();
    command.env("KVCLI_ENDPOINTS", addresses.join(","));
    command
}

/// Runs `kvcli` against `nodes`, with `stdin` as its standard input.
pub(crate) fn run_reading<A: AsRef<OsStr>>(
    nodes: &[&Fake],
    stdin: &[u8],
    args: impl IntoIterator<Item = A>,
) -> CommandOutput {
    let mut command = command_at(nodes);
    command.args(args);
    feed(command, stdin)
}

pub(crate) fn feed(mut command: Command, stdin: &[u8]) -> CommandOutput {
    let mut child = command
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .expect("it runs");
    let mut pipe = child.stdin.take().expect("a pipe");
    let bytes = stdin.to_vec();
    let feeder = thread::spawn(move || {
        let _ = pipe.write_all(&bytes); // it may have read enough
    });
    let output = child.wait_with_output().expect("it ends");
    feeder.join().expect("the feeder ends with the pipe");
    output.into()
}

/// Runs the printed resume command `finish` in a shell, as a user would.
pub(crate) fn run_resume(node: &Fake, finish: &str) -> CommandOutput {
    run_resume_reading(node, finish, b"")
}

/// Runs the printed resume command `finish` in a shell, with `stdin` as its standard input.
pub(crate) fn run_resume_reading(node: &Fake, finish: &str, stdin: &[u8]) -> CommandOutput {
    let mut shell = Command::new("bash");
    shell.args(["-c", &format!("{} {finish}", env!("CARGO_BIN_EXE_kvcli"))]);
    shell
        .env("KVCLI_ENDPOINTS", &node.address)
        .env("KVCLI_CONFIG", "/dev/null")
        .env_remove("KVCLI_TIMEOUT")
        .env_remove("KVCLI_OUTPUT");
    feed(shell, stdin)
}
