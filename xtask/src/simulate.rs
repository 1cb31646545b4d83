//! Simulates new seeds for a given time: a further search after the tests have passed. All seeds
//! follow from the one that is printed. A failure prints the command that repeats it, and a smaller
//! run that fails in the same way.

use anyhow::{Context, Result, ensure};

use crate::{shell, workspace};

/// The default duration of `cargo xtask simulate`, in seconds.
pub(crate) const SECONDS: u64 = 600;
/// The cluster configurations that are simulated, one after the other.
const PARTS: [Part; 11] = [
    Part { nodes: 3, profile: "default", twelfths: 2 },
    Part { nodes: 5, profile: "default", twelfths: 1 },
    Part { nodes: 5, profile: "storm", twelfths: 1 },
    Part { nodes: 3, profile: "snapshots", twelfths: 1 },
    Part { nodes: 7, profile: "default", twelfths: 1 },
    Part { nodes: 3, profile: "damage", twelfths: 1 },
    Part { nodes: 3, profile: "slow-disks", twelfths: 1 },
    Part { nodes: 3, profile: "far-nodes", twelfths: 1 },
    Part { nodes: 3, profile: "cloud", twelfths: 1 },
    Part { nodes: 3, profile: "outages", twelfths: 1 },
    Part { nodes: 3, profile: "bursts", twelfths: 1 },
];
/// The distance between the first random seeds of two simulator runs, so that they try different
/// seeds.
const SEEDS_APART: u64 = 1_000_000_000;

/// One run of the simulator: a cluster size and a profile of faults.
struct Part {
    nodes: u32,
    profile: &'static str,
    /// This run's share of the total time, in twelfths.
    twelfths: u32,
}

pub(crate) fn run(profile: &str, seed: u64, seconds: u64) -> Result<()> {
    ensure!(seconds >= 12, "less than 12 s show nothing");
    let chaos = workspace::build(profile, &["chaos"])?.join("chaos");
    for (command, number) in commands(seed, seconds).into_iter().zip(1..) {
        shell::run(std::process::Command::new(&chaos).args(command)).with_context(|| {
            format!(
                "part {number} of {}; `cargo xtask simulate --seed {seed}` repeats all",
                PARTS.len()
            )
        })?;
    }
    Ok(())
}

/// Returns the command-line arguments of `chaos` for each simulated configuration in `PARTS`. The
/// runs share `seconds` between them.
fn commands(seed: u64, seconds: u64) -> Vec<Vec<String>> {
    let part = |(number, Part { nodes, profile, twelfths }): (u64, Part)| {
        // Multiply by a large prime, so that neighbouring seeds give distant ranges.
        let first = seed.wrapping_mul(1_000_003) % SEEDS_APART + number * SEEDS_APART;
        let seconds = seconds * u64::from(twelfths) / 12;
        let text = format!(
            "sim --seeds {first}.. --for {seconds}s --nodes {nodes} --profile {profile} --shrink"
        );
        text.split(' ').map(str::to_owned).collect()
    };
    (0..).zip(PARTS).map(part).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn simulator_runs_share_the_total_time_and_use_different_seeds() {
        assert_eq!(PARTS.iter().map(|part| part.twelfths).sum::<u32>(), 12);
        let commands = commands(7, 600);
        assert_eq!(
            commands[0].join(" "),
            "sim --seeds 7000021.. --for 100s --nodes 3 --profile default --shrink"
        );
        assert_eq!(commands[4][2], "4007000021..");
        let seconds = |command: &Vec<String>| {
            command[4].trim_end_matches('s').parse::<u64>().expect("a number")
        };
        assert_eq!(commands.iter().map(seconds).sum::<u64>(), 600);
    }
}
