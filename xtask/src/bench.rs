//! Builds and lints the benchmark crate `bench`, which is not in the workspace.

use std::env;
use std::process::Command;

use anyhow::Result;

use crate::{cargo, shell, target_dir, workspace};

/// Builds the benchmark and the programs that `args` need, and returns the command that runs it.
/// Fails if a build does.
pub(crate) fn build(args: &[String]) -> Result<Command> {
    let has = |option| args.iter().any(|arg| arg.split('=').next() == Some(option));
    shell::run(bench_cargo("build").arg("--release"))?;
    let mut bench = Command::new(target_dir().join("bench/release/bench"));
    // `tests/judges/install.sh` unpacks etcd here.
    let mut path = vec![target_dir().join("compat/etcd/usr/bin")];
    if !["--programs", "--help", "-h"].into_iter().any(has) {
        path.push(if has("--guard") {
            workspace::build("release", &["kvnode"])?
        } else {
            workspace::build("dist", &["kvnode", "kvcli", "kvetcd"])?
        });
    }
    if !["--guard", "--help", "-h"].into_iter().any(has) {
        // It serves the slow disks.
        path.push(workspace::build("release", &["chaos"])?);
    }
    path.extend(env::split_paths(&env::var_os("PATH").unwrap_or_default()));
    bench.args(args).env("PATH", env::join_paths(path)?);
    // a backtrace for each failed request would slow down the generator
    bench.env("RUST_LIB_BACKTRACE", "0");
    Ok(bench)
}

/// Returns the Debian package that `bench --guard` needs, unless it is installed.
pub(crate) fn missing_package() -> Option<&'static str> {
    shell::output("valgrind", &["--version"]).is_none().then_some("valgrind")
}

pub(crate) fn lint() -> Result<()> {
    shell::run(bench_cargo("fmt").arg("--check"))?;
    shell::run(bench_cargo("clippy").args(["--release", "--", "-D", "warnings"]))
}

fn bench_cargo(job: &str) -> Command {
    let mut command = cargo();
    command
        .args([job, "--manifest-path", "tests/bench/Cargo.toml"])
        .env("CARGO_TARGET_DIR", target_dir().join("bench"));
    command
}
