//! The jobs of `cargo xtask soak` that run the documentation's commands for containers and
//! Kubernetes against the real tools. Their scripts are in `tests/containers`.

use std::path::PathBuf;
use std::process::Command;

use anyhow::{Context, Result};
use test_support::host;

use crate::{cargo, release, root, shell, target_dir};

/// The system-wide path at which the `docker compose` plugin is installed if the machine has none.
const COMPOSE_PLUGIN: &str = "/usr/local/lib/docker/cli-plugins/docker-compose";

/// Installs the plugin for `docker compose`, unless the machine has one.
pub(crate) fn install_compose() -> Result<()> {
    // The tests do not see the plugins in the user's home directory.
    if shell::output("env", &["HOME=/nonexistent", "docker", "compose", "version"]).is_some() {
        return Ok(());
    }
    shell::run(Command::new("apt-get").arg("update"))?;
    download(&["compose"])?;
    let plugin = tools().join("compose/usr/bin/docker-compose");
    shell::run(Command::new("install").arg("-D").arg(plugin).arg(COMPOSE_PLUGIN))
}

/// Installs an rclone that can serve S3, unless the machine has one or lacks `micromamba`.
pub(crate) fn install_rclone() -> Result<()> {
    // `host::unmet_need` would remember that it is missing.
    let help = shell::output("rclone", &["serve", "s3", "--help"]).unwrap_or_default();
    if help.contains("--auth-key") || shell::missing_program("micromamba").is_some() {
        return Ok(());
    }
    download(&["rclone"])?;
    let rclone = tools().join("rclone/usr/bin/rclone");
    shell::run(Command::new("install").arg("-D").arg(rclone).arg("/usr/local/bin/rclone"))
}

/// Installs what the soak job `part` needs besides Docker. Skips the downloads for `kubernetes` if
/// `micromamba` is missing.
pub(crate) fn install(part: &str) -> Result<()> {
    install_compose()?;
    if part == "image" {
        shell::install(["mmdebstrap"])?;
    }
    if part == "kubernetes" && shell::missing_program("micromamba").is_some() {
        return Ok(());
    }
    download(downloads(part))
}

/// Returns why this machine or this git clone cannot run the soak job `part`, or `None` if it can.
pub(crate) fn obstacle(part: &str) -> Option<String> {
    if let Some(need) = host::unmet_need("docker") {
        return Some(format!("needs {need}"));
    }
    let is_missing = |name: &&&str| !tools().join(name).join("installed").exists();
    match downloads(part).iter().find(is_missing) {
        Some(&"kubernetes") => {
            Some("needs Kubernetes, which --install gets with micromamba".into())
        }
        Some(name) => Some(format!("needs the packages for {name}, which --install gets")),
        None if part == "image" => None,
        None => release::obstacle(&root()),
    }
}

/// Runs the soak job `image`, which builds the container image by compiling kvraft in a container.
pub(crate) fn compile_image() -> Result<()> {
    // The container has no network.
    shell::run(cargo().args(["fetch", "--locked"]))?;
    let rust = shell::output("rustc", &["--print=sysroot"]).context("cannot run rustc")?;
    let crates = crate::workspace::cargo_home()?.join("registry");
    shell::run(script("docker.sh").arg("image").env("RUST", rust.trim()).env("CRATES", crates))
}

/// Runs the script `name` of `tests/containers`. First builds what it gets in its environment: this
/// version's packages (`DIST`), and the last release's programs (`OLD`).
pub(crate) fn run(name: &str, args: &[&str]) -> Result<()> {
    let dist = target_dir().join("dist");
    shell::run(cargo().args(["xtask", "dist"]).arg(&dist))?;
    shell::run(script(name).args(args).env("DIST", dist).env("OLD", release::build()?))
}

fn script(name: &str) -> Command {
    let mut script = Command::new(root().join("tests/containers").join(name));
    script.env("TOOLS", tools());
    script
}

/// Returns the names of the downloads that `tests/judges/install.sh` must fetch for the soak job
/// `part`.
fn downloads(part: &str) -> &'static [&'static str] {
    match part {
        "image" => &["debian"],
        "kubernetes" => &["kubernetes", "etcd"],
        _ => &["etcd"],
    }
}

fn download(names: &[&str]) -> Result<()> {
    shell::run(Command::new(root().join("tests/judges/install.sh")).arg(tools()).args(names))
}

/// Returns the directory into which `tests/judges/install.sh` downloads tools.
fn tools() -> PathBuf {
    target_dir().join("compat")
}
