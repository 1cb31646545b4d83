//! Stories of clients: retries and reads.

use clerk::internal::Request;
use raft::RoleName::{Follower, Leader};
use wire::{Op, Query};

use super::Story;
use super::stage::{C1, C2, LONG_MS, N1, N2, N3, Stage, Unmet, get};
use crate::report::playback::KEY;

pub(super) const RETRY: Story = Story {
    name: "retry",
    title: "A retried append counts once",
    section: "8",
    flaw: Some("the client retries under a new number"),
    node_count: 3,
    script: retry,
};

fn retry(s: &mut Stage) -> Result<(), Unmet> {
    s.form(N1)?;
    s.begin()?;
    let append = Request::from(Op::append(KEY, b"B"));
    let index = s.last(N1).next();
    let timeout_ms = if s.is_broken { 300 } else { LONG_MS };
    let mut pending = s.submit(C1, append.clone(), timeout_ms);
    s.focus = Some(index);
    s.say(
        "§8",
        &[
            "The key x has the value A, and client c1 wants to append B to it.",
            "A client numbers the writes of its session. This is call 2.",
        ],
    );
    s.until(|s| s.last(N1) == index)?;
    s.reach_only(C1, &[]);
    s.until_current(&[N1])?;
    s.say(
        "§5.3",
        &["n1 commits the append as entry {i}, so x is AB. But its reply does not get through."],
    );
    s.until_current(&[N2, N3])?;
    s.crash(N1);
    s.elect(N2)?;
    s.until_current(&[N2, N3])?;
    s.say(
        "§8",
        &[
            "n1 fails, and n2 takes over. The client cannot tell whether its append has happened.",
            "The nodes can: they have kept the result of entry {i} under the client's \
             session and number.",
        ],
    );
    s.reach_only(C1, &[N2, N3]);
    if s.is_broken {
        pending = s.submit(C1, append, LONG_MS);
    }
    s.until_done(pending)?;
    s.until_current(&[N2, N3])?;
    if s.is_broken {
        s.say(
            "§8",
            &[
                "Here the assumption breaks: the client repeats the append under a new session \
                 and number.",
                "A retry loop in a script would do that. To the nodes it is another write, which \
                 they apply.",
            ],
        );
        s.read(C1, "ABB")?;
        s.is_wrong = true;
        s.say(
            "§8",
            &[
                "The client meant to append B once, and reads ABB.",
                "Raft did nothing wrong: only the client can say that two requests are the same.",
            ],
        );
    } else {
        s.say(
            "§8",
            &[
                "The client sends the append again, still as call 2.",
                "The state machine knows that number. It changes nothing, and returns the kept \
                 result of index {i}.",
            ],
        );
        s.read(C1, "AB")?;
        s.say("§8", &["A read returns AB. The append was sent twice, and has taken effect once."]);
    }
    Ok(())
}

pub(super) const STALE_LEADER: Story = Story {
    name: "stale-leader",
    title: "A deposed leader cannot serve a read",
    section: "8",
    flaw: Some("the read skips the majority"),
    node_count: 3,
    script: stale_leader,
};

fn stale_leader(s: &mut Stage) -> Result<(), Unmet> {
    s.form(N1)?;
    s.begin()?;
    s.pause(N1, 10 * LONG_MS);
    s.partition(&[N1]);
    s.reach_only(C2, &[N1]);
    s.say(
        "§8",
        &["The leader n1 stalls, as a virtual machine sometimes does, and is cut off. x is A."],
    );
    s.elect(N2)?;
    let writer = s.client_of(N2);
    s.write(writer, "B")?;
    s.until_current(&[N2, N3])?;
    s.say(
        "§5.2, §5.3",
        &["The others elect n2, which commits x=B. From now on every read must return B."],
    );
    s.wake(N1);
    let request = if s.is_broken { Request::Read(Query::get_stale(KEY)) } else { get() };
    let pending = s.submit(C2, request, LONG_MS);
    s.say(
        "§8",
        &[
            "n1 wakes up. As far as it knows, it still leads and x is still A.",
            "Client c2 can reach n1, and asks for x.",
        ],
    );
    if s.is_broken {
        s.until_read(pending, "A")?;
        s.expect(s.is(N1, Leader, 1))?;
        s.is_wrong = true;
        s.say(
            "§8",
            &[
                "Here the assumption breaks: the client trusts n1, and tells it not to ask a \
                 majority (--stale).",
                "It gets A at once, although B was acknowledged before the read began.",
            ],
        );
        return Ok(());
    }
    s.run_for_ms(8);
    s.until_at(N1, raft::Raft::is_leader)?;
    s.say(
        "§8",
        &[
            "n1 does not answer from its own copy. It first sends a round of heartbeats.",
            "If a majority still answers in term 1, no newer leader can have committed anything.",
        ],
    );
    s.until(|s| s.is(N1, Follower, 1))?;
    s.expect(s.outcome(pending).is_none())?;
    s.say(
        "dissertation §6.2",
        &[
            "No answer comes, so n1 gives out no value.",
            "After an election timeout, n1 steps down, and tells the client that it does not lead.",
        ],
    );
    s.reach_only(C2, &[N1, N2, N3]);
    s.until_read(pending, "B")?;
    s.say(
        "§8",
        &["The client tries the other nodes, and gets B. It had to wait, but never saw \
             the old value."],
    );
    Ok(())
}
