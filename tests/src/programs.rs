//! The programs under test. Cargo builds only those of a test's own package, so each test program
//! asks it once for the others.

use std::ffi::OsStr;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::LazyLock;

static NODE_AND_CLIENT: LazyLock<PathBuf> =
    LazyLock::new(|| given_or_built(&["--bin=kvnode", "--bin=kvcli"]));

/// Returns a command for `program` that ignores the user's settings for kvraft, and the user's HTTP
/// proxy, which would carry requests for loopback to another machine.
pub fn command(program: impl AsRef<OsStr>) -> Command {
    let mut command = launcher::command(program);
    command.env("no_proxy", "*").env("NO_PROXY", "*");
    command
}

/// Returns a command that runs a script in bash, where `kvnode` and `kvcli` are the programs under
/// test, and `kvcli` is patient enough for a busy machine.
pub fn bash(script: &str) -> Command {
    let mut bash = command("bash");
    bash.args(["-c", script]).env("KVCLI_TIMEOUT", crate::cli::LONG_TIMEOUT);
    bash.env("PATH", format!("{}:/usr/bin:/bin", NODE_AND_CLIENT.display()));
    bash
}

/// Returns the path of the `kvnode` under test.
///
/// # Panics
///
/// Panics if the build fails.
pub fn kvnode() -> PathBuf {
    NODE_AND_CLIENT.join("kvnode")
}

/// Returns the path of the `kvcli` under test, with `kvnode` beside it.
///
/// # Panics
///
/// Panics if the build fails.
pub fn kvcli() -> PathBuf {
    NODE_AND_CLIENT.join("kvcli")
}

/// Returns the path of the `chaos` under test, with the other programs beside it.
///
/// # Panics
///
/// Panics if the build fails.
pub fn chaos() -> PathBuf {
    all().join("chaos")
}

/// Builds the Cargo example `name` of any crate in the workspace, and returns its path.
///
/// # Panics
///
/// Panics if the build fails.
pub fn example(name: &str) -> PathBuf {
    build(&["--example", name]).join("examples").join(name)
}

/// Returns the directory with all programs under test.
///
/// # Panics
///
/// Panics if the build fails.
pub fn all() -> PathBuf {
    static DIRECTORY: LazyLock<PathBuf> = LazyLock::new(|| given_or_built(&["--bins"]));
    DIRECTORY.clone()
}

/// Returns the directory in `KVRAFT_BIN_DIR` if that is set, and otherwise builds the programs.
fn given_or_built(args: &[&str]) -> PathBuf {
    std::env::var_os("KVRAFT_BIN_DIR").map_or_else(|| build(args), PathBuf::from)
}

/// Builds programs with the Cargo profile of the running test, and returns their directory.
fn build(args: &[&str]) -> PathBuf {
    // A test program lies below TARGET/PROFILE/build, an example in TARGET/PROFILE/examples.
    let us = std::env::current_exe().expect("our own path");
    let kind = us.ancestors().find(|dir| dir.ends_with("build") || dir.ends_with("examples"));
    let dir = kind.and_then(Path::parent).expect("Cargo has built this program");
    let profile = dir.file_name().filter(|name| *name != "debug").unwrap_or("dev".as_ref());
    let mut cargo = Command::new(std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into()));
    // Cargo has set these for this test. The build script of `ring` depends on them, so all that
    // uses TLS would be compiled again.
    for (name, _) in std::env::vars_os() {
        if ["CARGO_PKG_", "CARGO_MANIFEST_", "OUT_DIR"]
            .iter()
            .any(|prefix| name.to_string_lossy().starts_with(prefix))
        {
            cargo.env_remove(name);
        }
    }
    // With the whole workspace selected, dependencies get the features that `cargo test` gives
    // them. So its build is reused, and no later call replaces a program that is running.
    cargo.args(["build", "--quiet", "--workspace"]).args(args);
    cargo.arg("--profile").arg(profile).arg("--target-dir").arg(dir.parent().expect("a directory"));
    let status = cargo
        .current_dir(Path::new(env!("CARGO_MANIFEST_DIR")).join(".."))
        .status()
        .expect("cargo runs");
    assert!(status.success(), "cargo build {} failed: {status}", args.join(" "));
    dir.to_owned()
}
