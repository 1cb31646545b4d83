//! Short scripts with a caption for each step, which show how Raft works.
//!
//! A script controls only the environment: links, power, disks, clocks and clients. Before each
//! caption it waits for what the caption claims, so a story that is no longer true fails.

mod clients; // retries and reads
mod elections;
mod logs; // repair, commitment, snapshots and members
mod stage; // what a script can do

use self::stage::{Stage, Unmet};
use crate::report::failure::{self, Violation};
use crate::report::playback::{self, Playback};

/// The number of seeds that are tried for a story. Timeouts are random, and a script may need some
/// luck with them, such as who is elected.
const SEEDS_MAX: u64 = 100;

pub const STORIES: [Story; 9] = [
    elections::ELECTION,
    elections::SPLIT_VOTE,
    elections::SAVED_VOTE,
    logs::LOG_REPAIR,
    logs::FIGURE_8,
    clients::RETRY,
    clients::STALE_LEADER,
    logs::SNAPSHOT,
    logs::MEMBERS,
];

pub struct Story {
    pub name: &'static str,
    pub title: &'static str,
    /// The section of the Raft paper that the story illustrates.
    pub section: &'static str,
    /// The assumption of Raft that the story can break on request, in words.
    pub flaw: Option<&'static str>,
    node_count: usize,
    script: fn(&mut Stage) -> Result<(), Unmet>,
}

/// The result of playing a story to its end.
pub struct Played {
    pub playback: Playback,
    /// The simulator's rules that the flaw has violated.
    pub violated: Vec<String>,
}

impl Story {
    /// Plays the story with the first seed that suits its script, and with its flaw if `is_broken`.
    ///
    /// # Errors
    ///
    /// Fails if no seed suits the script, if a node panics, or if a rule is violated without the
    /// flaw.
    pub fn play(&self, is_broken: bool) -> Result<Played, String> {
        // If no seed suits the script, the one that got through the most steps explains why.
        let mut furthest = (0, String::new());
        // With even seeds syncs take no time, so a log in the picture is also on its disk.
        for seed in (1..=SEEDS_MAX).map(|number| 2 * number) {
            let mut stage = Stage::new(seed, self.node_count, is_broken);
            let script = || (self.script)(&mut stage);
            let (ended, violated) = match is_broken {
                true => failure::tolerate(script),
                false => (failure::catch(script), Vec::new()),
            };
            let playback = playback::finish(&mut stage.world);
            match ended.map_err(|Violation { detail, .. }| format!("seed {seed}: {detail}"))? {
                Ok(()) => return Ok(Played { playback, violated }),
                Err(Unmet(why)) => furthest = furthest.max((playback.steps.len(), why)),
            }
        }
        let (_, why) = furthest;
        Err(why)
    }
}
