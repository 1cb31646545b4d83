//! `pages DIR` writes the manual pages and the shell completions of all programs, where
//! `man`, bash, zsh and fish look for them under a `share` directory. `cargo xtask install` runs
//! it.
//!
//! The programs themselves need no generator for that: their libraries define their command lines.

use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, bail};
use clap_complete::Shell;

/// Each shell, and where it looks for completions.
const SHELLS: [(Shell, &str); 3] = [
    (Shell::Bash, "bash-completion/completions"),
    (Shell::Zsh, "zsh/site-functions"),
    (Shell::Fish, "fish/vendor_completions.d"),
];

fn main() -> Result<()> {
    let Some(share) = std::env::args_os().nth(1).map(PathBuf::from) else {
        bail!("usage: pages DIR")
    };
    let manual = directory(&share, "man/man1")?;
    let programs = [
        ("kvnode", kvnode::definition()),
        ("kvcli", kvcli::definition()),
        ("kvetcd", kvetcd::definition()),
        ("chaos", chaos::definition()),
    ];
    for (name, mut program) in programs {
        clap_mangen::generate_to(program.clone(), &manual)
            .with_context(|| format!("cannot write to {}", manual.display()))?;
        for (shell, place) in SHELLS {
            let place = directory(&share, place)?;
            clap_complete::generate_to(shell, &mut program, name, &place)
                .with_context(|| format!("cannot write to {}", place.display()))?;
        }
    }
    Ok(())
}

fn directory(share: &Path, name: &str) -> Result<PathBuf> {
    let directory = share.join(name);
    std::fs::create_dir_all(&directory)
        .with_context(|| format!("cannot create {}", directory.display()))?;
    Ok(directory)
}
