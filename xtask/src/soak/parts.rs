//! The table of the soak's parts, and the functions that run them.

use std::path::PathBuf;
use std::process::Command;

use anyhow::{Context, Result, ensure};
use test_support::effort;

use super::needs::Need::{
    Ansible, Arm64, Containers, Facility, LastRelease, Program, Python, S3, Schemathesis, X86,
};
use super::needs::{Need, WITH_ARM64, schemathesis};
use crate::architecture::{ARM64, NATIVE};
use crate::{
    bench, cargo, containers, dist, labs, mutants, release, root, shell, simulate, target_dir,
};

/// All parts, in the order in which they run.
pub(super) static PARTS: &[Part] = &[
    part("small", "small writes from 64 clients", seconds(300), &[], on_nodes),
    part("large", "writes of 1 MiB", seconds(60), &[], on_nodes),
    part("dumps", "dumps beside a writer", seconds(60), &[], on_nodes),
    part("idle", "4,000 silent connections", seconds(60), &[], on_nodes),
    part("outage", "a follower that is down for long", seconds(600), &[], on_nodes),
    part("bursts", "17,000 connections at once", rounds(4), &[], on_nodes),
    part("kills", "SIGKILL during snapshots", rounds(100), &[], on_nodes),
    part("archive", "kvarchive under faults", seconds(1800), &[S3], archive),
    part("http", "kills behind an HTTP proxy", rounds(100), &[Facility("nginx"), Python], on_nodes),
    part("floods", "handshakes that never end", rounds(5), &[], on_nodes),
    part("one-node", "much data on one node", gib(8), &[], on_nodes),
    part("three-nodes", "much data on three nodes", gib(2), &[], on_nodes),
    part("mixed", "two versions in one cluster", seconds(600), &[LastRelease], with_last_release),
    part("arm64", "emulated arm64 beside x86-64", seconds(120), &[Arm64], arm64),
    part("deployed", "chaos run over SSH", seconds(600), &[Ansible], on_nodes),
    part(
        "upgrade",
        "from the last release, back and forward",
        None,
        &[LastRelease],
        with_last_release,
    ),
    part("ansible", "the playbook", None, &[Ansible, S3, Program("logrotate")], on_nodes),
    part(
        "ansible-upgrade",
        "the playbook, from the last release",
        None,
        &[Ansible, LastRelease],
        with_last_release,
    ),
    part(
        "life",
        "the life of a cluster, by the docs",
        None,
        &[X86, Ansible, LastRelease, S3],
        life,
    ),
    part("openapi", "the HTTP API against its description", None, &[Schemathesis], openapi),
    part("simulate", "random simulations", None, &[], |run| {
        simulate::run("release", run.seed, simulate::SECONDS)
    }),
    part("explore", "every order of events around Raft", None, &[], explore),
    part("labs", "the teaching labs on real nodes", None, &[], |run| labs::run(run.seed)),
    part("guard", "instructions per request", None, &[Program("valgrind")], guard),
    part("containers", "the page on containers", None, &[Containers("containers")], |_| {
        containers::run("docker.sh", &["all"])
    }),
    part("kubernetes", "the page on Kubernetes", None, &[Containers("kubernetes")], |_| {
        containers::run("kubernetes.sh", &[])
    }),
    part("image", "the image, compiled in a container", None, &[Containers("image")], |_| {
        containers::compile_image()
    }),
    part("mutants", "all mutants", None, &[Program("git")], |run| {
        mutants::run(run.seed, None, &[])
    }),
];

/// A test that takes too long for CI.
pub(super) struct Part {
    pub(super) name: &'static str,
    pub(super) about: &'static str,
    /// What `=N` after the name sets, if the part accepts that.
    pub(super) length: Option<Length>,
    pub(super) needs: &'static [Need],
    pub(super) run: fn(&Run) -> Result<()>,
}

/// The unit in which a part's length is given, and its default.
#[derive(Clone, Copy)]
pub(super) struct Length {
    pub(super) unit: &'static str,
    pub(super) default: u64,
}

/// The arguments of one run of a part.
pub(super) struct Run {
    pub(super) name: &'static str,
    pub(super) length: Option<u64>,
    pub(super) seed: u64,
}

const fn part(
    name: &'static str,
    about: &'static str,
    length: Option<Length>,
    needs: &'static [Need],
    run: fn(&Run) -> Result<()>,
) -> Part {
    Part { name, about, length, needs, run }
}

const fn seconds(default: u64) -> Option<Length> {
    Some(Length { unit: "seconds", default })
}

const fn rounds(default: u64) -> Option<Length> {
    Some(Length { unit: "rounds", default })
}

const fn gib(default: u64) -> Option<Length> {
    Some(Length { unit: "GiB", default })
}

/// Runs a part of the program `soak` that needs only this version's programs.
fn on_nodes(run: &Run) -> Result<()> {
    shell::run(&mut build_soak(run)?)
}

/// Runs a part of the program `soak` that also starts the last release's programs.
fn with_last_release(run: &Run) -> Result<()> {
    let old_programs = release::build()?;
    shell::run(build_soak(run)?.arg("--with").arg(old_programs))
}

fn life(run: &Run) -> Result<()> {
    let packages = target_dir().join("soak-life");
    let quick = false;
    release::pack(&packages)?;
    dist::run(NATIVE, None, quick, Some(packages.clone()))?;
    shell::run(build_soak(run)?.arg("--with").arg(packages))
}

fn arm64(run: &Run) -> Result<()> {
    let programs = unpack_arm64()?;
    let soak = build_soak(run)?;
    let mut script = Command::new(root().join(WITH_ARM64));
    script.envs(soak.get_envs().filter_map(|(name, value)| Some((name, value?))));
    shell::run(script.arg(soak.get_program()).args(soak.get_args()).arg("--with").arg(programs))
}

fn archive(run: &Run) -> Result<()> {
    let mut test = cargo();
    test.args("test --release --workspace --test=archive disaster::".split(' '));
    test.args(["--", "--ignored", "--nocapture"]);
    test.envs(run.length.map(|seconds| ("KVRAFT_ARCHIVE_SECONDS", seconds.to_string())));
    shell::run(test.env("KVRAFT_SEED", run.seed.to_string()).env("TMPDIR", disk_dir()?))
}

fn openapi(run: &Run) -> Result<()> {
    shell::run(cargo().args(["build", "--release", "--bins"]))?;
    let mut script = Command::new(root().join("tests/judges/openapi.sh"));
    script.arg(target_dir().join("release")).arg(schemathesis());
    shell::run(script.arg(run.seed.to_string()))
}

fn guard(_: &Run) -> Result<()> {
    shell::run(&mut bench::build(&["--guard".into()])?)
}

/// Runs the exhaustive searches of Raft event orders in `raft/tests/explore` one by one, with
/// longer event sequences than ordinary test runs use.
fn explore(_: &Run) -> Result<()> {
    let mut tests = cargo();
    tests.args("test --release -p kvraft-raft --test explore --".split(' '));
    tests.args(["--include-ignored", "--nocapture", "--test-threads=1"]);
    let mut searched = 0;
    let environment = [("KVRAFT_EXPLORE", "deep".to_owned())];
    let succeeded = shell::run_reading(&mut tests, &environment, |line| {
        searched += usize::from(line.contains(" states, "));
    })?;
    ensure!(succeeded, "a breach, or a search that did not end: see above");
    ensure!(searched > 0, "no model was searched");
    Ok(())
}

/// Builds and checks the release packages for arm64, unpacks the tarball, and returns the directory
/// of its programs.
fn unpack_arm64() -> Result<PathBuf> {
    let dir = target_dir().join("soak-arm64");
    let quick = false;
    dist::run(ARM64, None, quick, Some(dir.clone()))?;
    let script = r#"sha256sum --check SHA256SUMS
        tar --extract --strip-components=1 --file "$0"
        for deb in *.deb; do test "$(dpkg-deb --field "$deb" Architecture)" = arm64; done
        ls share/man/man1/kvnode-run.1 share/bash-completion/completions/kvcli.bash
        ls share/doc/kvraft/LICENSES-GLIBC share/doc/kvraft/LICENSES-RUST.html
        if aarch64-linux-gnu-readelf --sections bin/* | grep debug_info; then exit 1; fi"#;
    let mut sh = Command::new("sh");
    shell::run(sh.args(["-ec", script, &dist::tarball_name(ARM64)]).current_dir(&dir))?;
    Ok(dir.join("bin"))
}

/// Builds the program `soak` and those that it starts, and returns its command for this run.
fn build_soak(run: &Run) -> Result<Command> {
    shell::run(cargo().args("build --release --bins --example=soak".split(' ')))?;
    let programs = target_dir().join("release");
    let mut soak = Command::new(programs.join("examples/soak"));
    soak.arg(run.name).args(run.length.map(|length| length.to_string()));
    soak.env("KVRAFT_BIN_DIR", programs).env("KVRAFT_SEED", run.seed.to_string());
    soak.env(effort::FULL, "1").env("TMPDIR", disk_dir()?);
    Ok(soak)
}

/// Creates and returns the directory for a load test's files: `TMPDIR`, or else `target/tmp`. It
/// does not default to `/dev/shm`, because load tests need a real disk.
fn disk_dir() -> Result<PathBuf> {
    let temp = std::env::var_os("TMPDIR").map_or_else(|| target_dir().join("tmp"), Into::into);
    std::fs::create_dir_all(&temp).with_context(|| format!("cannot create {}", temp.display()))?;
    Ok(temp)
}
