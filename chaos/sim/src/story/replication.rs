//! The first story (a scripted demonstration of Raft): how a write is replicated without faults.

use raft::Index;

use super::Story;
use super::stage::{C1, LONG_MS, N1, N2, N3, Stage, Unmet, put};
use crate::plan::network::LinkQuality;

pub(super) const REPLICATION: Story = Story {
    name: "replication",
    title: "An ordinary write",
    section: "5.3",
    flaw: None,
    node_count: 3,
    script: replication,
};

fn replication(s: &mut Stage) -> Result<(), Unmet> {
    s.form(N1)?;
    // Messages take long to reach n3, to show that a commit does not wait for it.
    for (from, to, base_us) in [(N1, N3, 40_000), (N3, N1, 5_000)] {
        let quality = LinkQuality { base_us, ..LinkQuality::GOOD };
        s.world.network.set_temporary_quality(from, to, None, quality);
    }
    s.begin()?;
    // The write is timed to fall between two heartbeats. If a follower answered one before it has
    // acknowledged the entry, the leader would send an extra message to check on it.
    let has_just_heard = |s: &Stage| matches!(s.raft(N2).election_timer(), Some((0, _)));
    s.until(|s| !has_just_heard(s))?;
    s.until(has_just_heard)?;
    s.run_for_ms(10);
    s.say("§5.1", &["Three nodes keep the same log, in which x was set to A. n1 is the leader."]);
    let index = s.last(N1).next();
    let pending = s.submit(C1, put("B"), LONG_MS);
    s.focus = Some(index);
    s.say("§5.3", &["A client asks the leader to set x to B."]);
    s.until_at(N1, |raft| raft.log().last_index() == index)?;
    s.say(
        "§5.3",
        &[
            "n1 appends entry {i} to its log. The entry is dashed, because it is not committed.",
            "n1 sends it to each follower with AppendEntries, and moves nextIndex past it.",
        ],
    );
    s.until(|s| s.last(N2) == index)?;
    s.expect(matches(s, index) == 0 && s.raft(N1).commit_index() < index)?;
    s.say("§5.3", &["n2 saves the entry on its disk, and answers. n3 is further away."]);
    s.until(|s| s.raft(N1).applied_index() == index)?;
    s.expect(matches(s, index) == 1 && s.last(N3) < index)?;
    s.say(
        "§5.3",
        &[
            "The answer moves the matchIndex of n2 to {i}. Two of three nodes are a majority.",
            "So n1 commits the entry, sets x to B, and replies without waiting for n3.",
        ],
    );
    s.until_done(pending)?;
    s.until_current(&[N2, N3])?;
    s.say(
        "§5.3",
        &[
            "The followers learn of the commit from leaderCommit, and set x to B as well.",
            "The client has its answer. The write is safe, whichever node fails now.",
        ],
    );
    Ok(())
}

/// Returns the number of followers whose `matchIndex` at the leader is `index`.
fn matches(s: &Stage, index: Index) -> usize {
    s.raft(N1).progress().filter(|(_, follower)| follower.match_index() == index).count()
}
