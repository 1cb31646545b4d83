//! Builds a node and the crate `bench`, which is not in the workspace.

use std::process::Command;

use anyhow::Result;

use crate::{cargo, install, shell, target_dir};

/// Builds what the arguments need, and returns the command that measures.
pub(crate) fn build(args: &[String]) -> Result<Command> {
    let has = |option| args.iter().any(|arg| arg.split('=').next() == Some(option));
    if has("--install") {
        shell::install(missing_package())?;
    }
    shell::run(bench_cargo("build").arg("--release"))?;
    let mut bench = Command::new(target_dir().join("bench/release/bench"));
    if !["--programs", "--help", "-h"].into_iter().any(has) {
        // The packages decide the features of dependencies. With those of `simulate` or `install`,
        // their builds are reused.
        let (profile, packages) = if has("--guard") {
            ("release", &["-p", "kvnode", "-p", "chaos"][..])
        } else {
            ("dist", install::PACKAGES)
        };
        shell::run(
            cargo()
                .args(["build", "--profile", profile, "--bin", "kvnode"])
                .args(has("--failover").then_some("--bin=kvcli"))
                .args((!has("--guard")).then_some("--bin=kvetcd"))
                .args(packages),
        )?;
        bench.arg("--programs").arg(target_dir().join(profile));
    }
    bench.args(args.iter().filter(|arg| **arg != "--install"));
    // a backtrace for each failed call would slow down the generator
    bench.env("RUST_LIB_BACKTRACE", "0");
    Ok(bench)
}

/// The package that `--guard` needs, unless it is installed.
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
