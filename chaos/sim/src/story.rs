//! Short scripts with a caption for each step, which show how Raft works.
//!
//! A script controls only the environment: links, power, disks, clocks and clients. Before each
//! caption it waits for what the caption claims, so a story that is no longer true fails.

mod clients; // retries and reads
mod elections;
mod logs; // repair, commitment, snapshots and members
mod replication; // an ordinary write
mod stage; // what a script can do

use serde::Serialize;

use self::stage::{Stage, Unmet};
use crate::report::failure::{self, Violation};
use crate::report::playback::{self, Playback};

/// The number of seeds that are tried to find one with which a scripted Raft demonstration goes as
/// written. Timeouts are random, and a script may need some luck with them, such as who is elected.
const SEEDS_MAX: u64 = 100;

/// All stories (scripted demonstrations of Raft), in the recommended reading order.
pub const STORIES: [Story; 10] = [
    replication::REPLICATION,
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

#[derive(Serialize)]
pub struct Story {
    pub name: &'static str,
    pub title: &'static str,
    /// The section of the Raft paper that the scripted demonstration illustrates.
    pub section: &'static str,
    /// A description of the assumption of Raft that this demonstration can break on request, to
    /// show what then goes wrong.
    pub flaw: Option<&'static str>,
    node_count: usize,
    #[serde(skip)]
    script: fn(&mut Stage) -> Result<(), Unmet>,
}

/// The result of running a scripted Raft demonstration (a `Story`) to its end.
pub struct Played {
    pub playback: Playback,
    /// The safety rules that were violated because the demonstration broke an assumption of Raft on
    /// purpose.
    pub violated: Vec<String>,
}

impl Story {
    /// Runs this demonstration with the first seed under which its script succeeds. With
    /// `is_broken`, it breaks the assumption of Raft that `flaw` describes.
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
