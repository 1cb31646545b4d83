//! `cargo xtask soak`: runs the tests that take too long for CI. A failure does not stop the later
//! parts.

mod needs; // what a part needs from the machine
mod parts; // the table of the parts

use std::num::NonZeroU64;
use std::time::Instant;

use anyhow::{Context, Result, bail, ensure};
use test_support::host;

use crate::{bench, shell};
use parts::{PARTS, Part, Run};

/// A part that the command line names, and how long it is to run.
struct Choice {
    part: &'static Part,
    /// The number after `=`, or the part's default. `None` if the part has no length.
    length: Option<u64>,
}

impl Choice {
    /// Parses an argument such as `labs` or `kills=3`.
    fn parse(argument: &str) -> Result<Self> {
        let name = argument.split_once('=').map_or(argument, |(name, _)| name);
        let Some(part) = PARTS.iter().find(|part| part.name == name) else {
            bail!("no part {name}\n{}", help());
        };
        let Some((_, length)) = argument.split_once('=') else {
            return Ok(Self::by_default(part));
        };
        let unit = part.length.with_context(|| format!("{name} takes no =N"))?.unit;
        let length: NonZeroU64 =
            length.parse().with_context(|| format!("{argument}: not a number of {unit}"))?;
        Ok(Self { part, length: Some(length.get()) })
    }

    fn by_default(part: &'static Part) -> Self {
        Self { part, length: part.length.map(|length| length.default) }
    }

    /// Returns the argument that chooses the same again.
    fn argument(&self) -> String {
        let name = self.part.name;
        self.length.map_or(name.to_owned(), |length| format!("{name}={length}"))
    }
}

/// Returns the list of the parts, for `--help`.
pub(crate) fn help() -> String {
    let line = |part: &'static Part| {
        let unit = part.length.map_or("", |length| length.unit);
        let argument = format!("{} {unit}", Choice::by_default(part).argument());
        format!("  {argument:<21} {}\n", part.about)
    };
    format!("Parts, with their default lengths:\n{}", PARTS.iter().map(line).collect::<String>())
}

pub(crate) fn run(install: bool, seed: u64, arguments: &[String]) -> Result<()> {
    let choices = choose(arguments)?;
    if install {
        shell::install(host::missing_packages().into_iter().chain(bench::missing_package()))?;
        for need in choices.iter().flat_map(|choice| choice.part.needs) {
            need.install()?;
        }
    }
    let mut summary = String::new();
    let mut failed = Vec::new();
    for choice in choices {
        let argument = choice.argument();
        println!("== {argument}");
        let start = Instant::now();
        let Choice { part, length } = choice;
        let outcome = if let Some(reason) = part.needs.iter().find_map(|need| need.obstacle()) {
            format!("not run: {reason}")
        } else if let Err(error) = (part.run)(&Run { name: part.name, length, seed }) {
            failed.push(argument.clone());
            format!("FAILED: {error:#}")
        } else {
            "passed".to_owned()
        };
        summary += &format!("{argument:<15} {:>5} s  {outcome}\n", start.elapsed().as_secs());
    }
    print!("\n{summary}");
    ensure!(failed.is_empty(), "again with: cargo xtask soak --seed {seed} {}", failed.join(" "));
    Ok(())
}

/// Returns the parts that the arguments name, or all of them if there are no arguments.
fn choose(arguments: &[String]) -> Result<Vec<Choice>> {
    if arguments.is_empty() {
        return Ok(PARTS.iter().map(Choice::by_default).collect());
    }
    arguments.iter().map(|argument| Choice::parse(argument)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn chosen(arguments: &[&str]) -> Result<Vec<String>> {
        let arguments: Vec<String> = arguments.iter().map(|&argument| argument.into()).collect();
        Ok(choose(&arguments)?.iter().map(Choice::argument).collect())
    }

    #[test]
    fn soak_refuses_unknown_job_names_and_accepts_a_duration_only_for_load_tests() {
        assert_eq!(chosen(&["kills=3", "labs", "idle"]).unwrap(), ["kills=3", "labs", "idle=60"]);
        assert!(chosen(&[]).unwrap().contains(&"mutants".to_owned()));
        for wrong in ["kill", "labs=3", "kills=0", "kills=x"] {
            assert!(chosen(&["labs", wrong]).is_err(), "{wrong}");
        }
    }
}
