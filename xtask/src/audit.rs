//! Checks the dependencies against `deny.toml`, with cargo-deny. A finding fails the job. A check
//! that this machine cannot make is reported as not run.

use std::process::Command;

use anyhow::Result;

use crate::{root, shell};

pub(crate) fn run(install: bool) -> Result<()> {
    // Prebuilt, because compiling it takes minutes.
    let installed = || {
        shell::install_tool("cargo-deny", "0.19").inspect_err(|error| println!("{error:#}")).ok()
    };
    let summary = match shell::find_tool("cargo-deny").or_else(|| install.then(installed)?) {
        Some(program) => check(|args| {
            shell::run(Command::new(&program).args(args.split(' ')).current_dir(root()))
        })?,
        None => {
            "licences and advisories: not run: cargo-deny is missing \
             (cargo install --locked cargo-deny)"
        }
    };
    println!("{summary}");
    Ok(())
}

fn check(deny: impl Fn(&str) -> Result<()>) -> Result<&'static str> {
    deny("check licenses sources")?;
    // A step of its own, because a failed download has the same exit code as a finding.
    if deny("fetch db").is_err() {
        return Ok("licences: passed\nadvisories: not run: their database cannot be fetched");
    }
    deny("check --disable-fetch advisories")?;
    Ok("licences: passed\nadvisories: passed")
}

#[cfg(test)]
mod tests {
    #[test]
    fn the_audit_fails_on_a_finding_but_not_on_an_unreachable_advisory_database() {
        let failing = |step| {
            super::check(|args| if args.contains(step) { anyhow::bail!("no") } else { Ok(()) })
        };
        assert!(failing("licenses").is_err() && failing("advisories").is_err());
        assert!(failing("fetch db").unwrap().contains("advisories: not run"));
    }
}
