//! Locates the workspace and its files, and runs Cargo in it.

use std::path::PathBuf;
use std::process::Command;

use anyhow::{Context, Result};
use test_support::host;

/// Returns a command that runs Cargo in the root of the workspace. It is the same Cargo that has
/// started this program.
pub(crate) fn cargo() -> Command {
    let mut command = Command::new(std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into()));
    command.current_dir(root());
    // Cargo's environment variables for this program would make the inner cargo run build scripts
    // again that depend on them.
    for (name, _) in std::env::vars_os() {
        if name.to_string_lossy().starts_with("CARGO_PKG_")
            || name == "CARGO_MANIFEST_DIR"
            || name == "CARGO_MANIFEST_PATH"
        {
            command.env_remove(name);
        }
    }
    command
}

/// Returns the root directory of the workspace.
pub(crate) fn root() -> PathBuf {
    let xtask = std::env::var_os("CARGO_MANIFEST_DIR")
        .map_or_else(|| PathBuf::from(env!("CARGO_MANIFEST_DIR")), PathBuf::from);
    xtask.parent().expect("xtask lies in the workspace").to_owned()
}

/// Returns Cargo's target directory.
pub(crate) fn target_dir() -> PathBuf {
    match std::env::var_os("CARGO_TARGET_DIR") {
        Some(dir) => root().join(dir),
        None => root().join("target"),
    }
}

/// Returns Cargo's home directory, which holds the downloaded crates: `CARGO_HOME` or `~/.cargo`.
pub(crate) fn cargo_home() -> Result<PathBuf> {
    let home = std::env::var_os("CARGO_HOME").map(PathBuf::from);
    home.or_else(|| Some(std::env::home_dir()?.join(".cargo"))).context("no HOME")
}

/// The Cargo options that select the packages for the demo's build. They exclude `kvarchive`, which
/// would make Cargo download its many dependencies, and compile extra features of shared crates.
pub(crate) const DEMO_PACKAGES: &str = "--workspace --exclude=kvarchive";

/// Builds programs with a profile of `Cargo.toml`, and returns their directory.
///
/// It selects the whole workspace, because the selected packages decide the features of their
/// dependencies. So the jobs share their builds with each other, and with plain Cargo.
pub(crate) fn build(profile: &str, programs: &[&str]) -> Result<PathBuf> {
    build_from("--workspace", profile, programs)
}

/// Builds `programs` with a Cargo profile, and returns their directory. `packages` holds the Cargo
/// options that select the packages, such as `--workspace`, separated by spaces.
pub(crate) fn build_from(packages: &str, profile: &str, programs: &[&str]) -> Result<PathBuf> {
    let mut command = cargo();
    command.args(["build", "--profile", profile]).args(packages.split(' '));
    command.args(programs.iter().map(|name| format!("--bin={name}")));
    crate::shell::run(&mut command)?;
    Ok(target_dir().join(if profile == "dev" { "debug" } else { profile }))
}

/// Creates a directory for the files of tests, in memory if possible.
pub(crate) fn temp_dir(name: &str) -> Result<PathBuf> {
    let parent = host::memory_dir().unwrap_or_else(|| {
        println!(
            "/dev/shm is missing, not writable, noexec or has less than 2 GiB free, so nodes use \
             the disk: if it stalls for seconds, tests can fail"
        );
        target_dir().join("tmp")
    });
    let dir = parent.join(name);
    std::fs::create_dir_all(&dir).with_context(|| format!("cannot create {}", dir.display()))?;
    Ok(dir)
}

/// Reads a text file, given its path from the root. Fails if it is unreadable or not UTF-8.
pub(crate) fn read(path: &str) -> Result<String> {
    std::fs::read_to_string(root().join(path)).with_context(|| format!("cannot read {path}"))
}

/// Returns the sorted paths of all files in the workspace, from its root. It skips `target`, `runs`
/// and `.git`.
pub(crate) fn files() -> Result<Vec<String>> {
    let mut files = Vec::new();
    let mut folders = vec![String::new()];
    while let Some(folder) = folders.pop() {
        for entry in std::fs::read_dir(root().join(&folder))? {
            let entry = entry?;
            let name = entry.file_name().to_string_lossy().into_owned();
            if !entry.file_type()?.is_dir() {
                files.push(format!("{folder}{name}"));
            } else if !["target", ".git", "runs"].contains(&name.as_str()) {
                folders.push(format!("{folder}{name}/"));
            }
        }
    }
    files.sort();
    Ok(files)
}
