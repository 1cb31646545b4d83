//! Passes the optimisation level and the git commit, which `kvcli -V` prints, to the compiler.
//! There is no commit in a tree without git, in a vendored copy, or where git is missing: that is
//! no error.

use std::process::Command;

fn main() {
    println!("cargo::rerun-if-changed=build.rs");
    let opt_level = std::env::var("OPT_LEVEL").expect("Cargo sets it");
    println!("cargo::rustc-env=KVRAFT_OPT_LEVEL={opt_level}");
    // If this is built inside another repository, the commit of that repository is meaningless
    // here.
    if git(&["rev-parse", "--show-prefix"]).as_deref() != Some("kvcli/") {
        return;
    }
    // Git appends to this file with every commit and checkout, in a worktree too.
    if let Some(log) = git(&["rev-parse", "--git-path", "logs/HEAD"])
        && std::path::Path::new(&log).exists()
    {
        println!("cargo::rerun-if-changed={log}");
    }
    if let Some(commit) = git(&["rev-parse", "--short=12", "HEAD"]) {
        println!("cargo::rustc-env=KVRAFT_COMMIT={commit}");
    }
}

/// Returns the output of git, run in this crate's directory; `None` if it fails or prints nothing.
fn git(args: &[&str]) -> Option<String> {
    let output =
        Command::new("git").args(args).output().ok().filter(|output| output.status.success())?;
    let said = String::from_utf8(output.stdout).ok()?.trim().to_string();
    Some(said).filter(|said| !said.is_empty())
}
