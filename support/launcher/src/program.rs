//! Finds our programs, and runs them without this process's settings.

use std::ffi::OsStr;
use std::io;
use std::path::{Path, PathBuf};
use std::process::Command;

use nix::unistd::{AccessFlags, access};

/// Returns the program `name` in the directory of our own executable, else in `PATH`.
///
/// # Errors
/// `NotFound` if it is in neither place, or the error of [`std::env::current_exe`].
pub fn find_program(name: &str) -> io::Result<PathBuf> {
    let us = std::env::current_exe()?;
    let beside = us.with_file_name(name);
    if is_executable(&beside) {
        return Ok(beside);
    }
    let us = us.file_name().unwrap_or_default().to_string_lossy();
    let not_found = || {
        let text = format!(
            "{name} is neither beside {us} ({}) nor in PATH; `cargo build -p {us} -p {name}` puts \
             them side by side",
            beside.display()
        );
        io::Error::new(io::ErrorKind::NotFound, text)
    };
    find_in_path(name).ok_or_else(not_found)
}

/// Returns the program that a shell would run for `name`.
pub fn find_in_path(name: &str) -> Option<PathBuf> {
    let path = std::env::var_os("PATH")?;
    std::env::split_paths(&path).map(|dir| dir.join(name)).find(|path| is_executable(path))
}

fn is_executable(path: &Path) -> bool {
    path.is_file() && access(path, AccessFlags::X_OK).is_ok()
}

/// Returns a command for `program` that does not inherit kvraft's environment variables, such as
/// `KVCLI_TLS`, because they are meant for other nodes and clients. For the same reason, it tells
/// `kvcli` to read no settings file.
pub fn command(program: impl AsRef<OsStr>) -> Command {
    let mut command = Command::new(program);
    for (name, _) in std::env::vars_os() {
        if ["KVNODE_", "KVCLI_", "KVETCD_", "KVARCHIVE_"]
            .iter()
            .any(|prefix| name.as_encoded_bytes().starts_with(prefix.as_bytes()))
        {
            command.env_remove(name);
        }
    }
    command.env("KVCLI_CONFIG", "/dev/null");
    command
}
