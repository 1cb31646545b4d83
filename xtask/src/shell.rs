//! Runs commands and prints each before it runs, so that every step can be repeated manually.

use std::io::{BufRead, BufReader};
use std::path::PathBuf;
use std::process::{Command, Stdio};

use anyhow::{Context, Result, bail};
use cli::words::quote;

/// Prints the command as a shell accepts it.
pub(crate) fn echo(command: &Command) {
    println!("$ {}", line(command));
}

fn line(command: &Command) -> String {
    let mut words = Vec::new();
    for (name, value) in command.get_envs() {
        if let Some(value) = value {
            words.push(format!("{}={}", name.to_string_lossy(), quote(value.as_encoded_bytes())));
        }
    }
    let program = std::path::Path::new(command.get_program());
    let shown = if program.ends_with("cargo") { "cargo".into() } else { program.to_string_lossy() };
    words.push(quote(shown.as_bytes()));
    words.extend(command.get_args().map(|word| quote(word.as_encoded_bytes())));
    words.join(" ")
}

/// Prints and runs a command, which inherits standard output and error. Fails unless it exits with
/// 0.
pub(crate) fn run(command: &mut Command) -> Result<()> {
    echo(command);
    let status = command.status().with_context(|| format!("cannot run {}", line(command)))?;
    if !status.success() {
        bail!("{status}: {}", line(command));
    }
    Ok(())
}

/// Runs a command, prints every line of its output, and passes it to `each`. Returns whether the
/// command succeeded. `environment` is not printed again, to keep the line short.
pub(crate) fn run_reading(
    command: &mut Command,
    environment: &[(&str, String)],
    mut each: impl FnMut(&str),
) -> Result<bool> {
    echo(command);
    command.envs(environment.iter().map(|(name, value)| (name, value)));
    let mut child = command
        .stdout(Stdio::piped())
        .spawn()
        .with_context(|| format!("cannot run {}", line(command)))?;
    let mut lines = BufReader::new(child.stdout.take().expect("piped"));
    let mut bytes = Vec::new();
    while lines.read_until(b'\n', &mut bytes)? > 0 {
        let text = String::from_utf8_lossy(&bytes);
        print!("{text}");
        each(text.trim_end());
        bytes.clear();
    }
    Ok(child.wait()?.success())
}

/// Installs Debian packages, if any are given. Fails without root or apt-get.
pub(crate) fn install<'a>(packages: impl IntoIterator<Item = &'a str>) -> Result<()> {
    let packages = Vec::from_iter(packages).join(" ");
    if packages.is_empty() {
        return Ok(());
    }
    let script = format!("apt-get update && apt-get install -y --no-install-recommends {packages}");
    run(Command::new("sh").args(["-c", &script]).env("DEBIAN_FRONTEND", "noninteractive"))
        .context("--install needs root and apt-get")
}

/// Returns a tool that is in the `PATH`, or that [`install_tool`] has installed.
pub(crate) fn find_tool(name: &str) -> Option<PathBuf> {
    let places = [PathBuf::from(name), tool_dir(name).join("bin").join(name)];
    places.into_iter().find(|program| missing_program(&program.to_string_lossy()).is_none())
}

/// Installs a tool from conda-forge under `target`, and returns its path. Fails without micromamba.
pub(crate) fn install_tool(name: &str, version: &str) -> Result<PathBuf> {
    let mut create = Command::new("micromamba");
    create.args("create --quiet --yes --channel conda-forge --prefix".split(' '));
    run(create.arg(tool_dir(name)).arg(format!("{name}={version}")))?;
    Ok(tool_dir(name).join("bin").join(name))
}

fn tool_dir(name: &str) -> PathBuf {
    crate::target_dir().join("tools").join(name)
}

/// Runs a command silently, and returns its standard output, or `None` if it fails.
pub(crate) fn output(program: &str, args: &[&str]) -> Option<String> {
    let output = Command::new(program)
        .args(args)
        .stdin(Stdio::null())
        .stderr(Stdio::null())
        .output()
        .ok()?;
    output.status.success().then(|| String::from_utf8_lossy_owned(output.stdout))
}

/// Returns an error message if `program` is not installed.
pub(crate) fn missing_program(program: &str) -> Option<String> {
    output(program, &["--version"]).is_none().then(|| format!("{program} is not installed"))
}
