//! `cargo xtask labs`: runs the labs' cases on real processes, one after the other, and prints a
//! table of the results.

use std::process::{Command, Stdio};
use std::time::Instant;

use anyhow::{Context, Result, bail, ensure};

use crate::{cargo, labs, shell, target_dir};

pub(crate) fn run(seed: u64, names: &[String]) -> Result<()> {
    if let Some(need) = ["netns", "mount", "tun"].into_iter().find_map(host::unmet_need) {
        bail!("the labs need {need}");
    }
    shell::run(cargo().args(["build", "--release", "-p", "kvnode", "-p", "chaos", "--bins"]))?;
    let chaos = target_dir().join("release/chaos");
    let list = Command::new(&chaos).args(["lab", "list"]).output().context("cannot run chaos")?;
    let all: Vec<String> =
        String::from_utf8_lossy(&list.stdout).lines().map(str::to_owned).collect();
    ensure!(
        labs::runs()? == all.iter().cloned().collect(),
        "`chaos lab list` and what `labs --list` takes for it differ: {all:?}"
    );
    if let Some(unknown) = names.iter().find(|name| !all.contains(name)) {
        bail!("no run of {unknown}: `cargo xtask labs --list` says where each is tested");
    }
    let wanted = |id: &&String| names.is_empty() || names.contains(id);
    let mut failed = Vec::new();
    let start = Instant::now();
    let ids: Vec<&String> = all.iter().filter(wanted).collect();
    for id in &ids {
        let mut command = Command::new(&chaos);
        command
            .args(["lab", id, "--seed", &seed.to_string()])
            .env("TMPDIR", host::temp_dir())
            .stdin(Stdio::null());
        let output = command.output().context("cannot run chaos")?;
        let said = String::from_utf8_lossy(&output.stdout).into_owned();
        println!("{}", said.lines().rfind(|line| !line.starts_with("seed=")).unwrap_or(id));
        if !output.status.success() {
            print!("{}", String::from_utf8_lossy(&output.stderr));
            println!(
                "{id} failed ({}): again with: cargo xtask labs --seed {seed} {id}",
                output.status
            );
            failed.push(id.as_str());
        }
    }
    println!(
        "labs: {} cases, {} failed, in {} s",
        ids.len(),
        failed.len(),
        start.elapsed().as_secs()
    );
    if failed.is_empty() { Ok(()) } else { bail!("failed: {}", failed.join(", ")) }
}
