//! The binaries under test. They are built if necessary, because a stale one would give wrong results.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::OnceLock;

pub use nodes::command;

/// The `kvnode` under test.
pub fn kvnode() -> PathBuf {
    directory().join("kvnode")
}

/// The `kvcli` under test.
pub fn kvcli() -> PathBuf {
    directory().join("kvcli")
}

/// A `kvnode` that supports one more level, as the next version will.
pub fn kvnode_next() -> PathBuf {
    static DIRECTORY: OnceLock<PathBuf> = OnceLock::new();
    let build = || find_or_build(&["kvnode-next"], &["--workspace", "--bin", "kvnode-next", "--features", "kvnode/next-level"]);
    DIRECTORY.get_or_init(build).join("kvnode-next")
}

/// The directory with all programs under test, and those that make packages of them.
pub fn all() -> PathBuf {
    static DIRECTORY: OnceLock<PathBuf> = OnceLock::new();
    DIRECTORY.get_or_init(|| find_or_build(&["kvnode", "kvcli", "chaos", "pages", "xtask"], &["--workspace", "--bins"])).clone()
}

/// Where cargo builds.
pub fn target_dir() -> PathBuf {
    // A test program lies in TARGET/PROFILE/deps, another one in TARGET/PROFILE.
    let us = std::env::current_exe().expect("our own path");
    let profile = us.parent().expect("a directory");
    let profile = if profile.ends_with("deps") { profile.parent().expect("a directory") } else { profile };
    profile.parent().expect("a directory").to_owned()
}

/// `KVRAFT_BIN_DIR`, if it is set: then the caller has built the programs. Otherwise they are built here, once.
fn directory() -> &'static Path {
    static DIRECTORY: OnceLock<PathBuf> = OnceLock::new();
    DIRECTORY.get_or_init(|| find_or_build(&["kvnode", "kvcli"], &["-p", "kvnode", "-p", "kvcli"]))
}

/// The directory with these programs, which `cargo build` with these arguments puts there.
fn find_or_build(programs: &[&str], args: &[&str]) -> PathBuf {
    if let Some(dir) = std::env::var_os("KVRAFT_BIN_DIR") {
        let dir = PathBuf::from(dir);
        for program in programs {
            assert!(dir.join(program).is_file(), "KVRAFT_BIN_DIR={}: no {program} there", dir.display());
        }
        return dir;
    }
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).parent().expect("a workspace");
    let mut cargo = Command::new(std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into()));
    // Cargo has set these for this test. The build script of `ring` depends on them, so all that uses TLS would be compiled again.
    for (name, _) in std::env::vars_os() {
        if ["CARGO_PKG_", "CARGO_MANIFEST_"].iter().any(|prefix| name.to_string_lossy().starts_with(prefix)) {
            cargo.env_remove(name);
        }
    }
    let status = cargo.args(["build", "--quiet"]).args(args).current_dir(root).status().expect("cargo runs");
    assert!(status.success(), "cargo build {} failed: {status}", args.join(" "));
    target_dir().join("debug")
}
