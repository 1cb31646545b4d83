//! Stories of elections.

use raft::RoleName::{Candidate, Follower, Leader, PreCandidate};
use raft::{NodeId, Raft};

use super::Story;
use super::stage::{LONG_MS, N1, N2, N3, N4, N5, Stage, Unmet};
use crate::plan::network::LinkQuality;

pub(super) const ELECTION: Story = Story {
    name: "election",
    title: "The leader fails, and another is elected",
    section: "5.2",
    flaw: None,
    node_count: 5,
    script: election,
};

fn election(s: &mut Stage) -> Result<(), Unmet> {
    s.form(N1)?;
    s.begin()?;
    s.say(
        "§5.2",
        &[
            "n1 leads in term 1. The ring around each follower is its election timer.",
            "Every heartbeat resets that timer to a random time between 300 and 600 ms.",
        ],
    );
    s.run_for_ms(150);
    s.crash(N1);
    s.favour(&[N2, N3, N4, N5]);
    s.run_for_ms(200);
    s.say(
        "§5.2",
        &["n1 loses power. Nobody is told: the heartbeats just stop, and the timers run down."],
    );
    s.until(|s| (N2..=N5).any(|node| !s.is(node, Follower, 1)))?;
    s.expect((N3..=N5).all(|node| s.is(node, Follower, 1)))?;
    // A second pre-candidate would only distract. Rivals are the subject of the next story.
    s.favour(&[N2]);
    s.say(
        "dissertation §9.6",
        &[
            "The timer of n2 runs out first. As a pre-candidate, it asks whether the others would \
             vote for it.",
            "This pre-vote changes no term, so a node that is merely cut off cannot \
             disturb a leader.",
        ],
    );
    s.until_at(N2, |raft| raft.role() == Candidate)?;
    s.say(
        "§5.2",
        &[
            "A majority would, so n2 becomes a candidate. It begins term 2, and votes for itself.",
            "n2 saves the term and its vote on its disk, and then sends RequestVote.",
        ],
    );
    s.until(|s| (N3..=N5).all(|node| s.raft(node).voted_for() == Some(NodeId(2))))?;
    s.say(
        "§5.2, §5.4.1",
        &[
            "Each follower moves to term 2, in which it has not voted yet.",
            "It grants its vote, because the log of n2 is at least as up to date as its own.",
        ],
    );
    s.until_at(N2, Raft::is_leader)?;
    s.focus = Some(s.last(N2));
    s.say(
        "§5.2, §8",
        &[
            "Three votes of five suffice, so n2 is the leader.",
            "n2 appends an empty entry of its own term at index {i}, and sends it out.",
        ],
    );
    s.until_current(&[N2, N3, N4, N5])?;
    s.say("§5.3", &["Once a majority has entry {i}, n2 commits it, and the cluster serves again."]);
    s.start(N1);
    s.until(|s| s.is(N1, Follower, 2))?;
    s.run_for_ms(100);
    s.until_current(&[N1, N2, N3, N4, N5])?;
    s.say(
        "§5.1",
        &["n1 restarts as a follower. It learns of term 2, and gets the entries that \
             it has missed."],
    );
    Ok(())
}

pub(super) const SPLIT_VOTE: Story = Story {
    name: "split-vote",
    title: "Two candidates split the vote",
    section: "5.2",
    flaw: None,
    node_count: 5,
    script: split_vote,
};

fn split_vote(s: &mut Stage) -> Result<(), Unmet> {
    s.form(N1)?;
    s.begin()?;
    s.crash(N1);
    let slow = LinkQuality { base_us: 20_000, ..LinkQuality::GOOD };
    for (candidate, rival, far) in [(N2, N5, N4), (N5, N2, N3)] {
        s.cut_one_way(candidate, rival);
        s.world.network.set_temporary_quality(candidate, far, None, slow);
    }
    s.say(
        "§5.2",
        &[
            "The leader n1 has failed, and the link between n2 and n5 is cut.",
            "Four nodes are left, but a leader still needs three votes: a majority of all five.",
        ],
    );
    let is_due = |raft: &Raft| raft.election_timer().is_some_and(|(ticks, end)| ticks + 1 == end);
    s.until(|s| is_due(s.raft(N2)) && is_due(s.raft(N5)))?;
    s.favour(&[N2, N5]);
    s.until(|s| s.is(N2, Candidate, 2) && s.is(N5, Candidate, 2))?;
    s.say(
        "§5.2",
        &[
            "n2 and n5 time out at the same moment, and both win their pre-votes.",
            "Each becomes a candidate of term 2, and votes for itself.",
        ],
    );
    let votes = |s: &Stage| [N3, N4].map(|node| s.raft(node).voted_for());
    s.until(|s| votes(s) == [Some(NodeId(2)), Some(NodeId(5))])?;
    s.say("§5.2", &["A node votes for the first candidate that asks: n3 for n2, and n4 for n5."]);
    s.run_for_ms(14);
    s.say(
        "§5.2",
        &[
            "The other two requests are refused, because a node votes only once in a term.",
            "Each candidate has two votes, so term 2 has no leader. That costs only time.",
        ],
    );
    s.until(|s| s.is(N2, PreCandidate, 2) && s.is(N5, Candidate, 2))?;
    s.say(
        "§5.2",
        &["Both draw a new random timeout, so a tie rarely happens twice. This time n2 is first."],
    );
    s.until(|s| s.is(N2, Leader, 3))?;
    s.heal();
    s.until_current(&[N2, N3, N4, N5])?;
    s.say(
        "§5.2",
        &[
            "Everybody has a new vote in term 3, and n2 wins.",
            "With the link back, n5 sees the higher term and follows. No log has an entry \
             of term 2.",
        ],
    );
    Ok(())
}

pub(super) const SAVED_VOTE: Story = Story {
    name: "saved-vote",
    title: "A vote must survive a restart",
    section: "5.2",
    flaw: Some("a disk forgets a vote"),
    node_count: 3,
    script: saved_vote,
};

fn saved_vote(s: &mut Stage) -> Result<(), Unmet> {
    s.form(N2)?;
    s.begin()?;
    s.crash(N2);
    s.start(N2);
    s.partition(&[N3]);
    s.say("§5.2", &["n2 led term 1 and has just restarted, so there is no leader. n3 is cut off."]);
    let before_vote = s.copy_disk(N2);
    s.elect(N1)?;
    s.expect(s.is(N1, Leader, 2))?;
    s.say(
        "Figure 2",
        &[
            "n1 wins term 2 with the vote of n2.",
            "As Raft demands, n2 wrote that term and its vote to its disk before it answered.",
        ],
    );
    s.pause(N1, 10 * LONG_MS);
    s.crash(N2);
    s.partition(&[N1]);
    s.run_for_ms(50);
    s.say(
        "§5.5",
        &[
            "Before n2 has heard of the result, it loses power.",
            "n1 stalls, as a virtual machine sometimes does, and is cut off in place of n3.",
        ],
    );
    if s.is_broken {
        s.restore_disk(N2, before_vote);
    }
    s.start(N2);
    if s.is_broken {
        s.expect(s.is(N2, Follower, 1))?;
        s.say(
            "Figure 2",
            &[
                "Here the assumption breaks: the disk had reported the vote as synced, but had \
                 only cached it.",
                "n2 restarts in term 1, and knows nothing of its vote for n1.",
            ],
        );
        s.elect(N3)?;
        s.expect(s.is(N3, Leader, 2))?;
        s.say(
            "§5.2",
            &["n3 stands for term 2, and n2 votes a second time. Now one term has two leaders."],
        );
    } else {
        s.expect(s.raft(N2).voted_for() == Some(NodeId(1)))?;
        s.say(
            "Figure 2",
            &["n2 restarts, and reads from its disk that it has voted for n1 in term 2."],
        );
        s.favour(&[N3]);
        s.until(|s| s.is(N3, Follower, 2))?;
        s.say(
            "§5.2",
            &["n3 asks whether it could win term 2. n2 refuses, because it has voted \
                 in that term."],
        );
        s.elect(N3)?;
        s.expect(s.is(N3, Leader, 3))?;
        s.say(
            "§5.2",
            &[
                "So n3 has to stand for term 3, which it wins.",
                "Two nodes think that they lead, but their terms say which is out of date.",
            ],
        );
    }
    let writer = s.client_of(N3);
    s.write(writer, "B")?;
    s.until_current(&[N2, N3])?;
    s.say("§5.3", &["n3 commits x=B together with n2. From now on every read must return B."]);
    s.partition(&[N3]);
    s.favour(&[N2]);
    s.until_at(N2, |raft| raft.role() == PreCandidate)?;
    s.until(|s| !s.leads(N3))?;
    s.say(
        "§5.2",
        &[
            "Now n3 is cut off, and steps down for lack of a majority.",
            "n2 times out, and n1 is about to wake up.",
        ],
    );
    s.wake(N1);
    let reader = s.client_of(N1);
    if s.is_broken {
        s.read(reader, "A")?;
        s.focus = Some(s.last(N3));
        s.expect(s.raft(N1).commit_index() == s.last(N3))?;
        s.is_wrong = true;
        s.say(
            "§8",
            &[
                "A client reads at n1, which checks that it still leads. n2 is in the same term, \
                 and agrees.",
                "So the client gets A, although B was acknowledged before.",
                "The logs have diverged, too: two different entries of term 2 are \
                 committed at index {i}.",
            ],
        );
    } else {
        s.read(reader, "B")?;
        s.say(
            "§5.1",
            &[
                "n1 hears of a higher term from n2, and steps down.",
                "A read at n1 waits until n2 is elected and n1 has caught up. Then it returns B.",
            ],
        );
    }
    Ok(())
}
