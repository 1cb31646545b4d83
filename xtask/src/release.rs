//! Builds the programs of the last release from its commit in this repository.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result};

use crate::{cargo, root, shell, target_dir};

const VERSION: &str = "0.4.0";
const COMMIT: &str = "4d1b0580a644aba8be1a9b71030847ff37bdfed0";

/// Returns the reason if the last released version of kvraft cannot be built from the clone in
/// `dir` on this machine.
pub(crate) fn obstacle(dir: &Path) -> Option<String> {
    if let Some(reason) = ["git", "tar"].into_iter().find_map(shell::missing_program) {
        return Some(reason);
    }
    let found = shell::output("git", &["-C", &dir.to_string_lossy(), "cat-file", "-e", COMMIT]);
    found.is_none().then(|| {
        format!(
            "git does not find commit {COMMIT:.8} (version {VERSION}) here: use a full clone, or \
             run `git fetch --unshallow`"
        )
    })
}

/// Builds `kvnode`, `kvcli` and `kvarchive` of the last released version, from its git commit, and
/// returns their directory.
pub(crate) fn build() -> Result<PathBuf> {
    let dir = unpack()?;
    let mut build = cargo_in(&dir);
    build.args(["build", "--locked", "--release"]);
    build.args(["--package=kvnode", "--package=kvcli", "--package=kvarchive"]);
    shell::run(build.env("CARGO_PROFILE_RELEASE_DEBUG", "false"))?;
    Ok(dir.join("target/release"))
}

/// Builds the last release's packages in the directory `to`, with that release's own
/// `cargo xtask dist`.
pub(crate) fn pack(to: &Path) -> Result<()> {
    shell::run(cargo_in(&unpack()?).args(["xtask", "dist"]).arg(to))
}

/// Unpacks the sources of the last released version, and returns their directory.
fn unpack() -> Result<PathBuf> {
    let dir = target_dir().join("releases").join(VERSION);
    std::fs::create_dir_all(&dir).with_context(|| format!("cannot create {}", dir.display()))?;
    // The files get the time of the commit, so unpacking them again causes no new build.
    let archive = dir.join("sources.tar");
    let mut git = Command::new("git");
    shell::run(git.args(["archive", COMMIT, "--output"]).arg(&archive).current_dir(root()))?;
    shell::run(Command::new("tar").arg("-xf").arg(&archive).arg("-C").arg(&dir))?;
    Ok(dir)
}

fn cargo_in(dir: &Path) -> Command {
    let mut command = cargo();
    command.env("CARGO_TARGET_DIR", dir.join("target")).current_dir(dir);
    command
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_missing_release_commit_is_reported_with_advice_to_fetch_it() {
        if test_support::host::lacks(
            "git",
            "a_missing_release_commit_is_reported_with_advice_to_fetch_it",
        ) {
            return;
        }
        let dir = tempfile::tempdir().unwrap();
        shell::output("git", &["init", &dir.path().to_string_lossy()]).unwrap();
        let reason = obstacle(dir.path()).unwrap();
        assert!(reason.contains(&COMMIT[..8]) && reason.contains("--unshallow"), "{reason}");
    }
}
