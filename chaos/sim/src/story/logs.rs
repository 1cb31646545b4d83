//! Stories of logs: repair, commitment, snapshots and members.

use clerk::internal::Request;
use node::limits::APPEND_BYTES_MAX;
use raft::RoleName::{Follower, Leader};
use raft::{Message, Term};
use wire::{MemberChange, PeerFrame};

use super::Story;
use super::stage::{C1, C2, LONG_MS, N1, N2, N3, N4, N5, Stage, Unmet, put};
use crate::clients::contents::word;
use crate::clients::operator;

/// A client timeout that ends before another leader is elected, so that the write is not retried.
const IMPATIENT_MS: u64 = 200;

pub(super) const LOG_REPAIR: Story = Story {
    name: "log-repair",
    title: "The log of a cut-off leader is repaired",
    section: "5.3",
    flaw: None,
    node_count: 3,
    script: log_repair,
};

fn log_repair(s: &mut Stage) -> Result<(), Unmet> {
    s.form(N1)?;
    s.begin()?;
    s.partition(&[N1]);
    s.say(
        "§5.3",
        &["All three logs agree. Then the leader n1 is cut off from its followers, but not from \
             its clients."],
    );
    let index = s.last(N1).next();
    s.focus = Some(index);
    let requests = ["B", "C", "D"].map(|value| s.submit(C1, put(value), IMPATIENT_MS));
    s.until(|s| s.last(N1).0 == index.0 + 2)?;
    s.say(
        "§5.3",
        &[
            "n1 has not noticed yet, and appends three writes.",
            "They reach no other node, so n1 cannot commit them, and the client gets no answer.",
        ],
    );
    s.elect(N2)?;
    let writer = s.client_of(N2);
    s.write(writer, "E")?;
    s.expect(requests.iter().all(|pending| matches!(s.outcome(*pending), Some(Err(_)))))?;
    s.say(
        "§5.3",
        &[
            "n1 steps down for lack of a majority, and the other two elect n2.",
            "They commit entries of term 2 at the same indexes. From index {i} on, \
             the logs conflict.",
        ],
    );
    s.hand_over(N3)?;
    s.until_current(&[N2, N3])?;
    s.say(
        "§5.3",
        &[
            "An operator moves the leadership on to n3.",
            "A new leader assumes that all logs agree with its own, so its nextIndex \
             for n1 is too high.",
        ],
    );
    s.heal();
    let next_index = |raft: &raft::Raft| raft.progress().next().map(|(_, n1)| n1.next_index());
    s.until_arrived(N1, &format!("have {}?", index.next().0))?;
    s.say(
        "§5.3",
        &["The cut heals. n1 refuses AppendEntries, because its log does not match prevLogIndex \
             and prevLogTerm."],
    );
    s.expect(s.is(N1, Follower, 3) && Some(index) < next_index(s.raft(N3)))?;
    s.until_at(N3, |raft| next_index(raft) == Some(index))?;
    s.say(
        "§5.3",
        &[
            "The refusal says that n1 has term 1 there, so no entry of term 2 can match.",
            "n3 moves nextIndex back to {i}, and asks with an empty AppendEntries whether the \
             earlier entries agree.",
        ],
    );
    s.until_at(N3, |raft| Some(index) < next_index(raft))?;
    s.say("§5.3", &["They do, so n3 sends its entries from index {i} on."]);
    s.expect(s.raft(N1).log().term_at(index) == Some(Term(1)))?;
    s.until_current(&[N1])?;
    s.say(
        "§5.3",
        &[
            "n1 deletes its conflicting entries, and takes those of the leader.",
            "B, C and D are gone. That breaks no promise, because they were never acknowledged.",
        ],
    );
    Ok(())
}

pub(super) const FIGURE_8: Story = Story {
    name: "figure-8",
    title: "Figure 8: on a majority, but not committed",
    section: "5.4.2",
    flaw: None,
    node_count: 5,
    script: figure_8,
};

fn figure_8(s: &mut Stage) -> Result<(), Unmet> {
    s.form(N2)?;
    s.hand_over(N1)?;
    s.begin()?;
    let index = s.last(N1).next();
    let has = |s: &Stage, node, term| s.raft(node).log().term_at(index) == Some(Term(term));
    s.focus = Some(index);
    s.say(
        "§5.4.2",
        &[
            "Is an entry safe once a majority has it? Not always.",
            "n1 to n5 are the paper's S1 to S5, and index {i} is its index 2.",
        ],
    );
    // Entries of terms 3 and 4 never arrive, and that of term 2 never at n4.
    s.lose(|_, to, frame| {
        matches!(frame, PeerFrame::Raft { message: Message::Append { entries, .. }, .. }
            if entries.iter().any(|entry| matches!((entry.term.0, to), (3 | 4, _) | (2, N4))))
    });
    s.partition(&[N1, N2]);
    let pending = s.submit(C1, put(word("B", APPEND_BYTES_MAX)), IMPATIENT_MS);
    s.until(|s| has(s, N2, 2))?;
    s.say(
        "Figure 8 (a)",
        &[
            "n1 appends x=B at index {i}, in term 2. The entry reaches only n2.",
            "The value has 1 MiB, so it never shares a message with newer entries. The figure \
             needs that.",
        ],
    );
    s.crash(N1);
    s.heal();
    s.elect(N5)?;
    s.expect(has(s, N5, 3))?;
    s.say(
        "Figure 8 (b)",
        &[
            "n1 fails. n5 wins term 3 with the votes of n3 and n4, which never saw x=B.",
            "Like every new leader, n5 appends an empty entry: a rival at index {i}. It \
             reaches nobody.",
        ],
    );
    s.crash(N5);
    s.start(N1);
    s.elect(N1)?;
    s.expect(s.is(N1, Leader, 4))?;
    s.say(
        "Figure 8 (c)",
        &[
            "n5 fails, with that entry on its disk. n1 restarts, and wins term 4.",
            "Its new entries of term 4 get lost on the way, but x=B will reach n3.",
        ],
    );
    s.until_at(N1, |raft| {
        raft.progress().filter(|(_, it)| it.match_index() == index).count() == 2
    })?;
    s.expect(has(s, N3, 2) && s.raft(N1).commit_index() < index)?;
    s.say(
        "Figure 8 (c), §5.4.2",
        &[
            "x=B is now on three of five nodes, as matchIndex tells n1. Yet n1 does not commit it.",
            "The entry is of term 2, and a leader counts copies only for entries of its own term.",
            "The danger is n5. Its log ends in term 3, so n2, n3 and n4 would vote for it.",
        ],
    );
    s.crash(N1);
    s.start(N5);
    s.elect(N5)?;
    s.expect(s.is(N5, Leader, 5) && has(s, N2, 2) && has(s, N3, 2))?;
    s.say(
        "Figure 8 (d), §5.4.1",
        &[
            "And so it happens: n1 fails, and n5 returns and wins term 5.",
            "Even n2 and n3 vote for it. A voter compares only last entries, and the \
             higher term wins.",
        ],
    );
    s.lose(|_, _, _| false);
    s.until_current(&[N2, N3, N4, N5])?;
    s.expect(has(s, N2, 3) && matches!(s.outcome(pending), Some(Err(_))))?;
    s.say(
        "Figure 8 (d)",
        &[
            "n5 overwrites index {i}. x=B was on a majority, and is gone from every running node.",
            "Had n1 committed it, an acknowledged write would be lost. But its client was only \
             told “unknown”.",
        ],
    );
    s.start(N1);
    s.run_for_ms(150);
    s.until_current(&[N1, N2, N3, N4, N5])?;
    s.say(
        "§5.4.2",
        &[
            "n1 returns, and loses x=B as well.",
            "In the paper's ending (e), an entry of term 4 reaches a majority. Then n5 cannot win.",
            "n5 has just committed its entry of term 3 in that way: together with one of term 5.",
        ],
    );
    Ok(())
}

pub(super) const SNAPSHOT: Story = Story {
    name: "snapshot",
    title: "A follower that lags gets a snapshot",
    section: "7",
    flaw: None,
    node_count: 3,
    script: snapshot,
};

fn snapshot(s: &mut Stage) -> Result<(), Unmet> {
    s.world.plan.max_log_bytes = node::MaxLogBytes::Above(260);
    s.form(N1)?;
    s.begin()?;
    let needed = s.last(N3).next();
    s.focus = Some(needed);
    s.crash(N3);
    s.say("§7", &["n3 goes down. The next entry that it will need is {i}."]);
    s.run_for_ms(400);
    s.write(C1, "B")?;
    s.until_current(&[N1, N2])?;
    s.expect(s.raft(N1).log().first_index() <= needed)?;
    s.say(
        "§5.3",
        &["n1 and n2 are a majority, so writes go on. The leader could still send n3 that entry."],
    );
    let is_compacted =
        |s: &Stage| (N1..=N2).all(|node| needed.next() < s.raft(node).log().first_index());
    for value in 'C'..='Z' {
        if !is_compacted(s) {
            s.write(C1, &value.to_string())?;
            s.until_current(&[N1, N2])?;
        }
    }
    s.expect(is_compacted(s))?;
    s.say(
        "§7",
        &[
            "A log cannot grow for ever, so each node saves its applied state as a snapshot.",
            "It then drops old entries, in this story very soon. Entry {i} no longer \
             exists anywhere.",
        ],
    );
    s.start(N3);
    s.until_arrived(N3, "snapshot?")?;
    s.say(
        "§7, Figure 13",
        &["n3 returns. The leader cannot send entry {i}, so it offers its snapshot with \
             InstallSnapshot."],
    );
    s.expect(s.last(N3) < needed)?;
    s.until_at(N3, |raft| needed < raft.log().first_index())?;
    s.say(
        "§7, Figure 13",
        &["n3 fetches it, and replaces its state and its log. Its x skips the values in between."],
    );
    s.focus = None;
    s.write(C1, "Z")?;
    s.until_current(&[N1, N2, N3])?;
    s.say(
        "§7",
        &["A snapshot records the index and term of its last entry, so AppendEntries can go on \
             from there."],
    );
    Ok(())
}

pub(super) const MEMBERS: Story = Story {
    name: "members",
    title: "One member joins, and another leaves",
    section: "6",
    flaw: None,
    node_count: 4,
    script: members,
};

fn members(s: &mut Stage) -> Result<(), Unmet> {
    let voters = |s: &Stage| s.raft(N1).membership().voters.len();
    s.form(N1)?;
    s.remove_and_add_member(N4, 500);
    s.until(|s| voters(s) == 3)?;
    operator::lose(&mut s.world, N4);
    s.begin()?;
    s.say(
        "§6, dissertation §4.1",
        &[
            "Three nodes vote, and the empty machine n4 is to replace n3.",
            "The paper uses joint consensus. kvraft follows the dissertation, and changes one \
             voter at a time.",
        ],
    );
    s.until(|s| s.raft(N1).membership().members().count() == 4)?;
    s.focus = Some(s.last(N1));
    s.until_current(&[N1, N2, N3])?;
    s.say(
        "§6",
        &[
            "The list of members is itself an entry of the log. Entry {i} adds n4, but \
             without a vote.",
            "The log of n4 is empty, so counting it now could stall the cluster.",
        ],
    );
    s.until(|s| s.is_up(N4) && s.focus <= Some(s.last(N4)))?;
    s.expect(voters(s) == 3)?;
    s.say(
        "§6",
        &["n4 starts as a learner, and the leader sends it the log. A majority is still \
             two of three."],
    );
    s.until(|s| voters(s) == 4)?;
    s.focus = Some(s.raft(N1).membership_index());
    s.say(
        "dissertation §4.1",
        &[
            "n4 has caught up, so entry {i} makes it a voter.",
            "A node uses a new list as soon as it has it, so for a moment the nodes disagree.",
            "That is safe: any two of the old three and any three of the new four share a node.",
        ],
    );
    s.until_current(&[N1, N2, N3, N4])?;
    let remove = MemberChange::Remove { name: "n3".into(), force: false };
    let pending = s.submit(C2, Request::ChangeMembers(remove), LONG_MS);
    s.until_done(pending)?;
    s.focus = Some(s.raft(N1).membership_index());
    s.say(
        "dissertation §4.1",
        &[
            "The next change may begin only when the last is committed.",
            "Entry {i} removes n3, and a majority is two of three again.",
        ],
    );
    s.crash(N3);
    s.crash(N2);
    s.write(C1, "B")?;
    s.say(
        "§6",
        &["n3 can be switched off. Even without n2, n1 and n4 are a majority, and commit a write."],
    );
    Ok(())
}
