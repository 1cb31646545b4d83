//! `cargo xtask install`: builds the programs, and installs them with their manual pages and
//! completions.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result};

use crate::architecture::{Architecture, NATIVE};
use crate::{shell, workspace};

pub(crate) const PROGRAMS: [&str; 5] = ["kvnode", "kvcli", "kvetcd", "kvarchive", "chaos"];

pub(crate) fn run(prefix: Option<PathBuf>) -> Result<()> {
    let prefix = prefix.map_or_else(default_prefix, Ok)?;
    // Use the profile of the packages. It takes a few minutes longer to build than `--release`, and
    // serves about a tenth more writes per second.
    copy_programs(NATIVE, &workspace::build("dist", &PROGRAMS)?, &prefix)?;
    let bin = prefix.join("bin");
    let share = prefix.join("share");
    println!("installed {} in {}", PROGRAMS.join(", "), bin.display());
    println!(
        "installed their manual pages, and completions for bash, zsh and fish, under {}",
        share.display()
    );
    if !prefix.starts_with("/usr") {
        println!(
            "zsh looks for completions elsewhere, too, with this line in .zshrc before `compinit`:"
        );
        println!("  fpath=({} $fpath)", share.join("zsh/site-functions").display());
    }
    let path = std::env::var_os("PATH").unwrap_or_default();
    if !std::env::split_paths(&path).any(|dir| dir == bin) {
        println!("{} is not in your PATH: export PATH={}:$PATH", bin.display(), bin.display());
    }
    Ok(())
}

/// Copies the programs to `prefix`, and writes their manual pages and completions. The copies have
/// no debug information, but keep their symbols, so that a backtrace names functions.
pub(crate) fn copy_programs(architecture: Architecture, built: &Path, prefix: &Path) -> Result<()> {
    let bin = prefix.join("bin");
    std::fs::create_dir_all(&bin).with_context(|| format!("cannot create {}", bin.display()))?;
    for program in PROGRAMS {
        // A running program cannot be written to, but it can be replaced.
        let new = bin.join(format!(".{program}.new"));
        let place = bin.join(program);
        architecture.check_program(&built.join(program))?;
        let mut strip = Command::new(architecture.tool("strip"));
        shell::run(strip.arg("--strip-debug").arg(built.join(program)).arg("-o").arg(&new))?;
        std::fs::rename(&new, &place)
            .with_context(|| format!("cannot replace {}", place.display()))?;
        shell::run(architecture.command(&place).arg("--write-pages").arg(prefix.join("share")))?;
    }
    Ok(())
}

/// Returns the default installation prefix: `/usr/local` for root, and otherwise `~/.local`.
fn default_prefix() -> Result<PathBuf> {
    if shell::output("id", &["-u"]).is_some_and(|uid| uid.trim() == "0") {
        return Ok("/usr/local".into());
    }
    let home = std::env::var_os("HOME").context("HOME is not set: say --prefix DIR")?;
    Ok(PathBuf::from(home).join(".local"))
}
