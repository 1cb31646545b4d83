//! The workspace of this program: its root, its files and its cargo.

use std::path::PathBuf;
use std::process::Command;

use anyhow::{Context, Result};

/// The cargo that has started this program, with the workspace's root as directory.
pub(crate) fn cargo() -> Command {
    let mut command = Command::new(std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into()));
    command.current_dir(root());
    // Cargo's environment variables for this program would make the inner cargo run build scripts again that depend on them.
    for (name, _) in std::env::vars_os() {
        if name.to_string_lossy().starts_with("CARGO_PKG_") || name == "CARGO_MANIFEST_DIR" || name == "CARGO_MANIFEST_PATH" {
            command.env_remove(name);
        }
    }
    command
}

/// `cargo`, set up to build tests quickly.
pub(crate) fn cargo_for_tests() -> Command {
    let mut command = cargo();
    if std::env::var_os("RUSTC_WRAPPER").is_none() {
        command.env("RUSTC_WRAPPER", root().join("xtask/quick-rustc"));
    }
    command.env("MALLOC_CONF", "thp:always"); // huge pages for the compiler's allocator
    command.env_remove("KVRAFT_QUICK").env_remove("PROPTEST_CASES"); // a shell may still have those of a quick run
    command
}

/// The workspace's root.
pub(crate) fn root() -> PathBuf {
    let xtask = std::env::var_os("CARGO_MANIFEST_DIR").map_or_else(|| PathBuf::from(env!("CARGO_MANIFEST_DIR")), PathBuf::from);
    xtask.parent().expect("xtask lies in the workspace").to_owned()
}

/// Where cargo builds.
pub(crate) fn target_dir() -> PathBuf {
    match std::env::var_os("CARGO_TARGET_DIR") {
        Some(dir) => root().join(dir),
        None => root().join("target"),
    }
}

/// A file of the workspace, as text.
pub(crate) fn read(path: &str) -> Result<String> {
    std::fs::read_to_string(root().join(path)).with_context(|| format!("cannot read {path}"))
}
