//! `cargo xtask lint`: runs the static checks, the cheapest first, and stops at the first error.

mod scripts; // Python, shell and JavaScript

use anyhow::{Context, Result, bail, ensure};

use crate::{bench, cargo, labs, mutants, read, shell, tidy};

pub(crate) fn run(install: bool) -> Result<()> {
    shell::run(cargo().args(["fmt", "--all", "--check"]))?;
    tidy::run()?;
    labs::check()?;
    mutants::check()?;
    rust_version()?;
    scripts::run(install)?;
    // Without `--no-verify` this would also build the packages, from scratch.
    let published =
        ["raft", "wire", "health", "text", "tls", "clerk"].map(|name| format!("-pkvraft-{name}"));
    shell::run(
        cargo().args(["package", "--quiet", "--no-verify", "--allow-dirty"]).args(published),
    )?;
    shell::run(cargo().args(["clippy", "--workspace", "--all-targets", "--", "-D", "warnings"]))?;
    let without_features = "clippy --workspace --bin=chaos --no-default-features -- -D warnings";
    shell::run(cargo().args(without_features.split(' ')))?;
    // Only when it is built alone does the client lack TLS and the feature `internals`.
    let plain_client = ["--package=kvraft-clerk", "--no-default-features"];
    shell::run(cargo().arg("clippy").args(plain_client).args([
        "--all-targets",
        "--",
        "-D",
        "warnings",
    ]))?;
    shell::run(cargo().args(["test", "--doc"]).args(plain_client))?;
    // A program that is built alone may have the feature `internals` without `async`.
    let for_one_program = "clippy --package=kvraft-clerk --features=internals -- -D warnings";
    shell::run(cargo().args(for_one_program.split(' ')))?;
    bench::lint()?;
    shell::run(cargo().args(["doc", "--workspace", "--no-deps"]).env("RUSTDOCFLAGS", "-D warnings"))
}

/// Checks that README and manifest name the same minimum version of Rust, and that this machine has
/// it.
fn rust_version() -> Result<()> {
    let manifest = read("Cargo.toml")?;
    let claim = manifest
        .lines()
        .find_map(|line| line.strip_prefix("rust-version = "))
        .context("Cargo.toml claims no rust-version")?;
    let claim = claim.trim_matches('"');
    let version = shell::output("rustc", &["--version"]).context("cannot run rustc --version")?;
    let version =
        version.split_whitespace().nth(1).context("rustc --version says nothing")?.to_owned();
    ensure!(
        minor(&version)? >= minor(claim)?,
        "Cargo.toml asks for Rust {claim}, this is {version}"
    );
    if !read("README.md")?.lines().any(|line| line.contains("Rust") && line.contains(claim)) {
        bail!("README.md does not say that it needs Rust {claim}");
    }
    let proof = if minor(&version)? == minor(claim)? {
        "proven by this run"
    } else {
        "not proven by this run, which uses a newer one"
    };
    println!("rust-version {claim}: {proof} ({version})");
    Ok(())
}

fn minor(version: &str) -> Result<u32> {
    let minor = version.split('.').nth(1).and_then(|minor| minor.split('-').next());
    minor.and_then(|minor| minor.parse().ok()).with_context(|| format!("not a version: {version}"))
}
