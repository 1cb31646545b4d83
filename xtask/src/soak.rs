//! `cargo xtask soak`: runs the tests that take too long for CI. A failure does not stop the later
//! parts.

use std::path::PathBuf;
use std::process::Command;
use std::time::Instant;

use anyhow::{Context, Result, bail, ensure};
use test_support::effort;
use test_support::host;

use crate::architecture::{ARM64, NATIVE};
use crate::{
    bench, cargo, containers, dist, labs, mutants, release, root, shell, simulate, target_dir,
};

/// The names of the jobs of `cargo xtask soak` that, unlike its load tests, accept no `=N` suffix
/// for a duration or size.
const JOBS: [&str; 13] = [
    "upgrade",
    "ansible",
    "ansible-upgrade",
    "life",
    "openapi",
    "simulate",
    "explore",
    "labs",
    "guard",
    "containers",
    "kubernetes",
    "image",
    "mutants",
];
/// The names of the load tests, which put real nodes under load on a real disk. The example program
/// `soak` runs all of them but `archive`, which is a test of `kvarchive`.
const LOADS: [&str; 15] = [
    "small",
    "large",
    "dumps",
    "idle",
    "outage",
    "bursts",
    "kills",
    "archive",
    "http",
    "floods",
    "one-node",
    "three-nodes",
    "mixed",
    "arm64",
    "deployed",
];
/// The wrapper script under which a command and its children can run arm64 programs, through QEMU.
const WITH_ARM64: &str = "tests/examples/soak/with-arm64.sh";

pub(crate) fn run(install: bool, seed: u64, parts: &[String]) -> Result<()> {
    let parts = chosen(parts.iter().map(String::as_str).collect())?;
    if install {
        shell::install(host::missing_packages().into_iter().chain(bench::missing_package()))?;
    }
    if install && parts.contains(&"openapi") {
        shell::install(["python3-venv"])?;
        let mut script = Command::new(root().join("tests/judges/install.sh"));
        shell::run(script.arg(target_dir().join("compat")).arg("schemathesis"))?;
    }
    for part in ["containers", "kubernetes", "image"] {
        if install && parts.contains(&part) {
            containers::install(part)?;
        }
    }
    if install && parts.iter().any(|part| name_of(part) == "arm64") {
        ARM64.install_tools()?;
    }
    if install && parts.iter().any(|part| matches!(name_of(part), "archive" | "life")) {
        containers::install_rclone()?;
    }
    let mut summary = String::new();
    let mut failed = Vec::new();
    for part in parts {
        println!("== {part}");
        let start = Instant::now();
        let outcome = if let Some(reason) = obstacle(part) {
            format!("not run: {reason}")
        } else if let Err(error) = run_part(part, seed) {
            failed.push(part);
            format!("FAILED: {error:#}")
        } else {
            "passed".to_owned()
        };
        summary += &format!("{part:<14} {:>5} s  {outcome}\n", start.elapsed().as_secs());
    }
    print!("\n{summary}");
    ensure!(failed.is_empty(), "again with: cargo xtask soak --seed {seed} {}", failed.join(" "));
    Ok(())
}

/// Returns the named jobs and load tests of `cargo xtask soak`, or all if none is named. Fails if a
/// name is unknown.
fn chosen(names: Vec<&str>) -> Result<Vec<&str>> {
    let is_load = |part: &str| LOADS.contains(&name_of(part));
    if let Some(unknown) = names.iter().find(|part| !JOBS.contains(part) && !is_load(part)) {
        bail!(
            "no part {unknown}: there are {}; and, with an optional =N for seconds, rounds or GiB, {}",
            JOBS.join(", "),
            LOADS.join(", ")
        );
    }
    Ok(if names.is_empty() { [&LOADS[..], &JOBS].concat() } else { names })
}

/// Returns the reason if this machine or this git clone cannot run the named job of `cargo xtask
/// soak`.
fn obstacle(part: &str) -> Option<String> {
    match name_of(part) {
        "upgrade" | "mixed" => release::obstacle(&root()),
        "ansible" | "deployed" => ansible_obstacle(),
        "ansible-upgrade" => ansible_obstacle().or_else(|| release::obstacle(&root())),
        "life" if NATIVE == ARM64 => Some("needs an x86-64 machine".to_owned()),
        "life" => obstacle("ansible-upgrade").or_else(|| obstacle("archive")),
        "http" => host::unmet_need("nginx").map(|need| format!("needs {need}")),
        "archive" => host::unmet_need("s3").map(|need| format!("needs {need}")),
        "openapi" if !schemathesis().exists() => {
            Some("needs Schemathesis, which --install gets".to_owned())
        }
        "containers" | "kubernetes" | "image" => containers::obstacle(part),
        "arm64" => arm64_obstacle(),
        "guard" => shell::missing_program("valgrind"),
        "mutants" => shell::missing_program("git"),
        _ => None,
    }
}

fn ansible_obstacle() -> Option<String> {
    let facilities = ["ansible", "systemd", "ssh", "iptables", "jq", "openssl", "faketime"];
    facilities.into_iter().find_map(host::unmet_need).map(|need| format!("needs {need}"))
}

fn arm64_obstacle() -> Option<String> {
    if NATIVE == ARM64 {
        return Some("needs a machine with another architecture to compare with".to_owned());
    }
    if let Err(error) = ARM64.check_tools(true) {
        return Some(format!("{error}, or with --install"));
    }
    let probe = shell::output(&root().join(WITH_ARM64).to_string_lossy(), &["true"]);
    probe.is_none().then(|| "needs user namespaces, and binfmt_misc of Linux 6.7".to_owned())
}

fn run_part(part: &str, seed: u64) -> Result<()> {
    match name_of(part) {
        "simulate" => simulate::run("release", seed, simulate::SECONDS),
        "explore" => crate::explore(None, &[]),
        "openapi" => {
            shell::run(cargo().args(["build", "--release", "--bins"]))?;
            let mut script = Command::new(root().join("tests/judges/openapi.sh"));
            script.arg(target_dir().join("release")).arg(schemathesis());
            shell::run(script.arg(seed.to_string()))
        }
        "containers" => containers::run("docker.sh", &["all"]),
        "kubernetes" => containers::run("kubernetes.sh", &[]),
        "image" => containers::compile_image(),
        "archive" => {
            let seconds = part.split_once('=').map_or("1800", |(_, seconds)| seconds);
            let mut test = cargo();
            test.args("test --release --workspace --test=archive disaster::".split(' '));
            test.args(["--", "--ignored", "--nocapture"]).env("KVRAFT_ARCHIVE_SECONDS", seconds);
            shell::run(test.env("KVRAFT_SEED", seed.to_string()).env("TMPDIR", disk_dir()?))
        }
        "labs" => labs::run(seed, &[]),
        "guard" => shell::run(&mut bench::build(&["--guard".into()])?),
        "mutants" => mutants::run(seed, None, &[]),
        "upgrade" | "mixed" | "ansible-upgrade" => {
            let old_programs = release::build()?;
            shell::run(build_soak(seed)?.args(part.split('=')).arg("--release").arg(old_programs))
        }
        "life" => {
            let packages = target_dir().join("soak-life");
            let quick = false;
            release::pack(&packages)?;
            dist::run(NATIVE, None, quick, Some(packages.clone()))?;
            shell::run(build_soak(seed)?.args(["life", "--packages"]).arg(packages))
        }
        "arm64" => {
            let programs = unpack_arm64()?;
            let soak = build_soak(seed)?;
            let mut script = Command::new(root().join(WITH_ARM64));
            script.envs(soak.get_envs().filter_map(|(name, value)| Some((name, value?))));
            script.arg(soak.get_program()).args(part.split('='));
            shell::run(script.arg("--arm64").arg(programs))
        }
        _ => shell::run(build_soak(seed)?.args(part.split('='))),
    }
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
        ls share/doc/kvraft/LICENSES-GLIBC share/doc/kvraft/LICENSES-RUST*
        if aarch64-linux-gnu-readelf --sections bin/* | grep debug_info; then exit 1; fi"#;
    let mut sh = Command::new("sh");
    shell::run(sh.args(["-ec", script, &dist::tarball_name(ARM64)]).current_dir(&dir))?;
    Ok(dir.join("bin"))
}

/// Returns the path at which `tests/judges/install.sh` puts Schemathesis.
fn schemathesis() -> PathBuf {
    target_dir().join("compat/schemathesis/usr/bin/schemathesis")
}

/// Returns the name in an argument of `cargo xtask soak`, without any `=N`: `kills` for `kills=3`.
fn name_of(part: &str) -> &str {
    part.split_once('=').map_or(part, |(name, _)| name)
}

/// Builds the program `soak` and those that it starts, and returns its command.
fn build_soak(seed: u64) -> Result<Command> {
    shell::run(cargo().args("build --release --bins --example=soak".split(' ')))?;
    let programs = target_dir().join("release");
    let mut soak = Command::new(programs.join("examples/soak"));
    soak.env("KVRAFT_BIN_DIR", programs).env("KVRAFT_SEED", seed.to_string());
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn soak_refuses_unknown_job_names_and_accepts_a_duration_only_for_load_tests() {
        assert_eq!(chosen(vec!["kills=3", "labs"]).unwrap(), ["kills=3", "labs"]);
        assert!(chosen(vec![]).unwrap().contains(&"mutants"));
        assert!(chosen(vec!["labs", "kill"]).is_err() && chosen(vec!["labs=3"]).is_err());
    }
}
