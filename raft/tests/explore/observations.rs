//! The facts observed in a cluster so far, and the invariants that depend on them: Raft's five
//! safety properties (figure 3), votes that survive crashes, and reads that see every write before
//! them.

use std::collections::BTreeMap;

use raft::*;

use crate::node::Node;

/// An observation that a step of a node has produced, such as a vote or a commit.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Fact {
    Leads {
        term: Term,
        leader: NodeId,
    },
    /// A vote was sent to a peer, or a node has voted for itself and requested the votes of others.
    Voted {
        term: Term,
        voter: NodeId,
        candidate: NodeId,
    },
    /// A node in this term knows that the entry is committed.
    Committed {
        entry: EntryId,
        known_in: Term,
    },
    ReadStarted(ReadId),
    Served {
        read: ReadId,
        index: Index,
    },
    Failed(ReadId),
    Installed,
}

/// A committed entry.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
struct Committed {
    term: Term,
    /// The lowest term in which a node knew of the commit: leaders of later terms must hold the
    /// entry.
    known_in: Term,
}

#[derive(Clone, Default, PartialEq, Eq, Hash, Debug)]
pub(crate) struct Observations {
    leaders: BTreeMap<Term, NodeId>,
    votes: BTreeMap<(Term, NodeId), NodeId>,
    /// The committed entries, from index 1.
    committed: Vec<Committed>,
    /// For each read, the lowest index at which it may be served: the highest commit index of any
    /// node when it was requested.
    read_floors: BTreeMap<ReadId, Index>,
}

type Checked = Result<(), String>;

fn ensure(holds: bool, violation: impl FnOnce() -> String) -> Checked {
    if holds { Ok(()) } else { Err(violation()) }
}

impl Observations {
    pub(crate) fn learn(&mut self, fact: &Fact) -> Checked {
        match fact {
            Fact::Leads { term, leader } => {
                let votes = self
                    .votes
                    .iter()
                    .filter(|((given_in, _), candidate)| given_in == term && *candidate == leader)
                    .count();
                ensure(votes >= 2, || format!("{leader} leads {term} with {votes} of 3 votes"))?;
                let known = *self.leaders.entry(*term).or_insert(*leader);
                ensure(known == *leader, || {
                    format!("{known} and {leader} both lead {term} (Election Safety)")
                })
            }
            Fact::Voted { term, voter, candidate } => {
                let known = *self.votes.entry((*term, *voter)).or_insert(*candidate);
                ensure(known == *candidate, || {
                    format!("{voter} voted for {known} and for {candidate} in {term}")
                })
            }
            Fact::Committed { entry, known_in } => self.commit(*entry, *known_in),
            Fact::ReadStarted(read) => {
                self.read_floors.insert(*read, Index(self.committed.len() as u64));
                Ok(())
            }
            Fact::Served { read, index } => {
                let floor = self
                    .read_floors
                    .remove(read)
                    .ok_or_else(|| format!("r{} is answered twice, or was never asked", read.0))?;
                ensure(floor <= *index, || {
                    format!(
                        "r{} may be served at {index}, but {floor} was committed when it was asked",
                        read.0
                    )
                })
            }
            Fact::Failed(read) => {
                self.read_floors.remove(read);
                Ok(())
            }
            Fact::Installed => Ok(()),
        }
    }

    fn commit(&mut self, entry: EntryId, known_in: Term) -> Checked {
        let at = usize::try_from(entry.index.0 - 1).expect("few entries");
        let next = self.committed.len();
        if at == next {
            self.committed.push(Committed { term: entry.term, known_in });
            return Ok(());
        }
        ensure(at < next, || format!("{entry} is committed, but nothing at i{}", next + 1))?;
        let known = &mut self.committed[at];
        known.known_in = known.known_in.min(known_in);
        ensure(known.term == entry.term, || {
            format!(
                "{entry} is committed, and so is {}/{} (State Machine Safety)",
                entry.index, known.term
            )
        })
    }

    pub(crate) fn committed_count(&self) -> usize {
        self.committed.len()
    }

    fn committed(&self) -> impl Iterator<Item = (EntryId, Term)> {
        (1..)
            .map(Index)
            .zip(&self.committed)
            .map(|(index, known)| (EntryId { index, term: known.term }, known.known_in))
    }

    /// Checks one node's log and applied entries against the entries known to be committed.
    pub(crate) fn check(&self, node: &Node) -> Checked {
        let raft = &node.raft;
        let log = node.raft.log();
        for (entry, known_in) in self.committed() {
            let held = log.term_at(entry.index);
            let is_gone = entry.index < log.base().index; // compared as applied, below
            if entry.index <= raft.commit_index() && !is_gone {
                ensure(held == Some(entry.term), || {
                    format!(
                        "{raft} committed another {} than {entry} (State Machine Safety)",
                        entry.index
                    )
                })?;
            }
            if raft.is_leader() && known_in < raft.term() && !is_gone {
                ensure(held == Some(entry.term), || {
                    format!("{raft} lacks {entry}, committed in {known_in} (Leader Completeness)")
                })?;
            }
        }
        for (applied, known) in node.applied.iter().zip(self.committed().map(|(entry, _)| entry)) {
            ensure(*applied == known, || {
                format!("{raft} applied {applied}, committed is {known} (State Machine Safety)")
            })?;
        }
        ensure(node.applied.len() <= self.committed.len(), || {
            format!("{raft} applied what nobody committed")
        })
    }

    /// Checks for each committed entry that a majority of the nodes either has it on disk, or knows
    /// that its disk has lost it.
    pub(crate) fn check_disks(&self, nodes: [&Node; 3]) -> Checked {
        for (entry, _) in self.committed() {
            let has_lost =
                |node: &Node| node.raft.floor().is_some_and(|floor| entry.rank() <= floor.rank());
            let copies = nodes
                .iter()
                .filter(|node| node.on_disk(entry.index) == Some(entry.term) || has_lost(node))
                .count();
            ensure(copies >= 2, || format!("{entry} is committed and on {copies} of 3 disks"))?;
        }
        Ok(())
    }
}

/// Checks Log Matching: if two logs have an entry with the same index and term, all earlier entries
/// must be equal.
pub(crate) fn check_log_matching(one: &LogPositions, other: &LogPositions) -> Checked {
    let last = one.last_index().min(other.last_index());
    let first = one.base().index.max(other.base().index).max(Index(1));
    let mut matched = false;
    for index in (first.0..=last.0).rev().map(Index) {
        let agrees = one.term_at(index) == other.term_at(index);
        ensure(agrees || !matched, || {
            format!("two logs agree above {index} and not there (Log Matching)")
        })?;
        matched = agrees;
    }
    Ok(())
}
