//! The programs that chaos runs: `kvnode` and the system's tools.
//!
//! Interfaces and rules are created with `ip` and `iptables`, once per host and fault: a netlink
//! crate would bring an async runtime or a hundred message types for a dozen lines that every
//! administrator can read, and iptables has no stable interface but its command.

use std::ffi::OsStr;
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use nix::unistd::{AccessFlags, access};

use crate::exit::{Exit, Failure};

/// Finds one of kvraft's programs in the directory of this one, or else in `PATH`.
///
/// # Errors
///
/// `Exit::Usage` if it is in neither place.
pub(crate) fn ours(name: &str) -> Result<PathBuf, Failure> {
    launcher::find_program(name).map_err(|error| Exit::Usage.with_message(error))
}

/// Returns the absolute path of a program that the user has named.
///
/// # Errors
///
/// `Exit::Usage` if it is not an executable file.
pub(crate) fn given(path: &Path) -> Result<PathBuf, Failure> {
    let absolute = absolute(path)?;
    if !absolute.is_file() || access(&absolute, AccessFlags::X_OK).is_err() {
        return Err(
            Exit::Usage.with_message(format!("{}: not an executable program", path.display()))
        );
    }
    Ok(absolute)
}

/// Returns a path as text, for the JSON of the records and the undo journal.
///
/// # Errors
///
/// `Exit::Usage` if the path is not UTF-8.
pub(crate) fn text(path: &Path) -> Result<&str, Failure> {
    path.to_str().ok_or_else(|| {
        Exit::Usage.with_message(format!(
            "{}: the path of a cluster's directory must be UTF-8",
            path.display()
        ))
    })
}

/// Returns the program that the user has named, which must exist; otherwise the one found by
/// [`ours`].
pub(crate) fn given_or_ours(given: Option<&Path>, name: &str) -> Result<PathBuf, Failure> {
    given.map_or_else(|| ours(name), self::given)
}

/// Finds a system tool in `PATH`, or in the `sbin` directories, which many users do not have in
/// `PATH`.
pub(crate) fn tool(name: &str) -> Option<PathBuf> {
    let path = std::env::var_os("PATH").unwrap_or_default();
    std::env::split_paths(&path)
        .chain(["/usr/sbin".into(), "/sbin".into()])
        .map(|dir| dir.join(name))
        .find(|path| path.is_file())
}

/// Runs a tool with this input; returns its output. An error contains its error message.
pub(crate) fn run<A: AsRef<OsStr>>(
    name: &str,
    args: impl IntoIterator<Item = A>,
    input: &str,
) -> io::Result<String> {
    let not_found = || io::Error::new(io::ErrorKind::NotFound, format!("{name} is not installed"));
    let mut command = Command::new(tool(name).ok_or_else(not_found)?);
    command.args(args);
    finish(command, input)
}

/// Runs a command with this input, and returns its output or its error message.
pub(crate) fn finish(mut command: Command, input: &str) -> io::Result<String> {
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = command.spawn()?;
    if let Some(mut stdin) = child.stdin.take() {
        let _ = stdin.write_all(input.as_bytes()); // it may end without reading it, and says why
    }
    let output = child.wait_with_output()?;
    if !output.status.success() {
        let said = String::from_utf8_lossy(&output.stderr);
        return Err(io::Error::other(format!(
            "{}: {} ({})",
            command.get_program().display(),
            said.trim(),
            output.status
        )));
    }
    Ok(String::from_utf8_lossy_owned(output.stdout))
}

/// Runs `ip` commands, one per line, and stops at the first that fails.
pub(crate) fn ip(lines: &str) -> io::Result<()> {
    run("ip", ["-batch", "-"], lines).map(drop)
}

/// Returns the canonical path of a file, for use in other working directories.
///
/// # Errors
///
/// `Exit::Usage` if the file does not exist.
pub(crate) fn absolute(path: &Path) -> Result<PathBuf, Failure> {
    path.canonicalize()
        .map_err(|error| Exit::Usage.with_message(format!("{}: {error}", path.display())))
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;

    #[test]
    fn a_program_that_cannot_be_run_is_refused() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("kvnode");
        let refused = |path: &Path, why: &str| {
            let failure = given(path).unwrap_err();
            assert!(failure.exit == Exit::Usage && failure.to_string().contains(why), "{failure}");
        };
        refused(&file, "No such file");
        refused(dir.path(), "not an executable program");
        std::fs::write(&file, "#!/bin/sh\n").unwrap();
        refused(&file, "not an executable program");
        std::fs::set_permissions(&file, std::fs::Permissions::from_mode(0o755)).unwrap();
        assert!(given(&file).is_ok());
    }
}
