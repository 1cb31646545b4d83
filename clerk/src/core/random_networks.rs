//! Random networks: a request always finishes once, with a true outcome.
//!
//! The model knows what the core cannot: whether each request took effect, and whether an attempt
//! may still do so. Like real nodes, it answers a definite "no" only to an attempt that will never
//! take effect.

use std::collections::{BTreeMap, BTreeSet};

use proptest::prelude::*;
use raft::Index;
use wire::{BusyReason, Query, RangePage, Reply, WriteId, WriteOutcome};

use super::script::*;
use super::*;
use crate::answer::Cursor;

#[derive(Clone, Debug)]
enum Step {
    Submit { kind: Kind, timeout_ms: u64 },
    Connect { which: usize, leader: Option<u64> },
    Fail { which: usize },
    End { which: usize },
    Answer { which: usize, how: Behaviour },
    Repeat { which: usize },
    Pass { ms: u64 },
    Cancel { which: usize },
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Kind {
    Write,
    Get,
    GetStale,
    Scan,
    /// A request for the next page of the most recent unfinished scan.
    ScanNext,
}

#[derive(Clone, Copy, Debug)]
enum Behaviour {
    Done,
    NotLeader(Option<u64>),
    LostAfterAll,
    LostAndDone,
    Replaced,
    Busy,
    Forming,
}

/// What really happened to a write.
#[derive(Debug)]
struct ActualOutcome {
    /// Session and sequence number, the same in every attempt.
    id: (SessionId, u64),
    /// Whether the write has taken effect.
    done: bool,
    /// The number of attempts that a node has received and not refused.
    open_attempts: usize,
}

fn step() -> impl Strategy<Value = Step> {
    let how = prop_oneof![
        3 => Just(Behaviour::Done),
        2 => prop_oneof![Just(None), (1u64..=3).prop_map(Some)].prop_map(Behaviour::NotLeader),
        1 => Just(Behaviour::LostAfterAll),
        1 => Just(Behaviour::LostAndDone),
        1 => Just(Behaviour::Replaced),
        1 => Just(Behaviour::Busy),
        1 => Just(Behaviour::Forming),
    ];
    let kind = prop_oneof![
        4 => Just(Kind::Write),
        2 => Just(Kind::Get),
        1 => Just(Kind::GetStale),
        1 => Just(Kind::Scan),
        2 => Just(Kind::ScanNext),
    ];
    prop_oneof![
        3 => (kind, prop_oneof![Just(50u64), Just(700), Just(3000)])
            .prop_map(|(kind, timeout_ms)| Step::Submit { kind, timeout_ms }),
        4 => (
            any::<usize>(), prop_oneof![Just(None), (1u64..=3).prop_map(Some)]
        ).prop_map(|(which, leader)| Step::Connect { which, leader }),
        1 => any::<usize>().prop_map(|which| Step::Fail { which }),
        1 => any::<usize>().prop_map(|which| Step::End { which }),
        6 => (any::<usize>(), how).prop_map(|(which, how)| Step::Answer { which, how }),
        1 => any::<usize>().prop_map(|which| Step::Repeat { which }),
        3 => prop_oneof![
            Just(1u64), Just(20), Just(300), Just(500)
        ].prop_map(|ms| Step::Pass { ms }),
        1 => any::<usize>().prop_map(|which| Step::Cancel { which }),
    ]
}

/// A request that the test has submitted.
struct Submitted {
    number: RequestNumber,
    key: Vec<u8>,
    kind: Kind,
}

struct Walk {
    script: Script,
    /// The actual outcome of each write, by its key, which no other write uses.
    truth: BTreeMap<Vec<u8>, ActualOutcome>,
    /// Every request with its key and kind.
    requests: Vec<Submitted>,
    /// The connection of each scan, by scan number.
    scans: BTreeMap<u64, ConnectionId>,
    seen: Vec<Seen>,
    answered: Vec<(Seen, Reply)>,
    position: u64,
}

impl Walk {
    fn run(steps: &[Step]) {
        let mut walk = Walk {
            script: Script::new(&["n1:1", "n2:1", "n3:1"]),
            truth: BTreeMap::new(),
            requests: Vec::new(),
            scans: BTreeMap::new(),
            seen: Vec::new(),
            answered: Vec::new(),
            position: 10,
        };
        for step in steps {
            walk.step(step);
            walk.notice();
        }
        walk.script.pass(4_000 * MS);
        walk.notice();
        assert_eq!(walk.script.core.requests_in_flight(), 0, "every request finishes in time");
        assert_eq!(walk.script.finished.len(), walk.requests.len());
        for Submitted { number, key, kind } in &walk.requests {
            let truth = walk.truth.get(key);
            match (walk.script.finished[number].as_ref().map(|answer| &answer.reply), truth) {
                (Ok(Reply::Written(_)), Some(truth)) => assert!(truth.done, "a false success"),
                (Ok(Reply::Records { .. }), None) => {
                    assert!(matches!(kind, Kind::Get | Kind::GetStale))
                }
                (Ok(Reply::Range(_)), None) => {
                    assert!(matches!(kind, Kind::Scan | Kind::ScanNext))
                }
                (Err(ClerkError::ScanLost { .. }), None) => {
                    assert_eq!(*kind, Kind::ScanNext, "a first page is asked for elsewhere")
                }
                (Err(ClerkError::NotDone { .. }), Some(truth)) => {
                    assert!(!truth.done && truth.open_attempts == 0, "not done, but {truth:?}");
                }
                // a read, or a write that was never sent
                (Err(ClerkError::NotDone { .. }), None) => assert_ne!(*kind, Kind::ScanNext),
                (Err(ClerkError::Unknown { resume, .. }), Some(truth)) => {
                    assert!(resume.is_some(), "a token for {truth:?}");
                }
                (outcome, truth) => panic!("{outcome:?} in truth {truth:?}"),
            }
        }
        let ids: BTreeSet<(SessionId, u64)> = walk.truth.values().map(|truth| truth.id).collect();
        assert_eq!(ids.len(), walk.truth.len(), "no two writes share a number");
    }

    fn step(&mut self, step: &Step) {
        let pick = |which: usize, len: usize| which.checked_rem(len);
        match *step {
            Step::Submit { kind, timeout_ms } => {
                let key = format!("{}", self.requests.len());
                let (kind, request) = match (kind, self.cursor()) {
                    (Kind::Write, _) => (kind, put(&key)),
                    (Kind::Get, _) => (kind, get(&key)),
                    (Kind::GetStale, _) => (kind, Request::Read(Query::get_stale(&key))),
                    (Kind::ScanNext, Some(cursor)) => (kind, Request::Next(cursor)),
                    (Kind::Scan | Kind::ScanNext, _) => {
                        (Kind::Scan, Request::from(crate::Range::default()))
                    }
                };
                let number = self.script.submit_for(request, timeout_ms * MS);
                self.requests.push(Submitted { number, key: key.into_bytes(), kind });
            }
            Step::Connect { which, leader } => {
                if let Some(at) = pick(which, self.script.dialling.len()) {
                    let (_, address) = self.script.dialling[at].clone();
                    self.script.welcome(&address, leader);
                }
            }
            Step::Fail { which } => {
                if let Some(at) = pick(which, self.script.dialling.len()) {
                    let (_, address) = self.script.dialling[at].clone();
                    self.script.refuse(&address);
                }
            }
            Step::End { which } => {
                if let Some(at) = pick(which, self.script.open.len()) {
                    let connection = *self.script.open.keys().nth(at).expect("there are as many");
                    self.script.end(connection);
                }
            }
            Step::Answer { which, how } => {
                if let Some(at) = pick(which, self.seen.len()) {
                    let seen = self.seen.remove(at);
                    let reply = self.answer(&seen, how);
                    self.script.reply(&seen, &reply);
                    self.answered.push((seen, reply));
                }
            }
            Step::Repeat { which } => {
                if let Some(at) = pick(which, self.answered.len()) {
                    let (seen, reply) = self.answered[at].clone();
                    self.script.reply(&seen, &reply);
                }
            }
            Step::Pass { ms } => self.script.pass(ms * MS),
            Step::Cancel { which } => {
                if let Some(at) = pick(which, self.requests.len()) {
                    self.script.core.cancel(self.script.now_us, self.requests[at].number);
                    self.script.pump();
                }
            }
        }
    }

    fn cursor(&self) -> Option<Cursor> {
        self.script.finished.values().rev().find_map(|outcome| match outcome {
            Ok(Answer { next: Some(Request::Next(cursor)), .. }) => Some(cursor.clone()),
            _ => None,
        })
    }

    /// Collects the requests that the fake nodes have received, and asserts that retries keep their
    /// sequence number and scans their connection.
    fn notice(&mut self) {
        for seen in std::mem::take(&mut self.script.asked) {
            if let RequestKind::Write { write_id: WriteId { session, seq, .. }, key } = &seen.what {
                let id = (*session, *seq);
                let truth = self.truth.entry(key.clone()).or_insert(ActualOutcome {
                    id,
                    done: false,
                    open_attempts: 0,
                });
                assert_eq!(truth.id, id, "a retry under another number can take effect twice");
                truth.open_attempts += 1;
            }
            if let RequestKind::Read(Query::ScanNext { scan }) = seen.what {
                assert_eq!(self.scans[&scan], seen.connection, "nobody else has that page");
            }
            self.seen.push(seen);
        }
    }

    fn read(&mut self, seen: &Seen) -> Reply {
        let position = Index(self.position);
        let scan = match seen.what {
            RequestKind::Read(Query::Range { .. }) => {
                let scan = self.scans.len() as u64;
                self.scans.insert(scan, seen.connection);
                scan
            }
            RequestKind::Read(Query::ScanNext { scan }) => scan,
            _ => return no_such_key(self.position),
        };
        let mut page = RangePage::default();
        page.scan = Some(scan);
        page.position = position;
        Reply::Range(page)
    }

    fn answer(&mut self, seen: &Seen, how: Behaviour) -> Reply {
        let RequestKind::Write { key, .. } = &seen.what else {
            return match how {
                Behaviour::NotLeader(leader) => not_leader(leader),
                Behaviour::LostAfterAll | Behaviour::LostAndDone => Reply::LeadershipLost,
                Behaviour::Busy => Reply::Busy { reason: BusyReason::Waiting },
                Behaviour::Replaced
                    if matches!(
                        seen.what,
                        RequestKind::Read(Query::Range { .. } | Query::ScanNext { .. })
                    ) =>
                {
                    Reply::ScanLost
                }
                Behaviour::Done | Behaviour::Forming | Behaviour::Replaced => self.read(seen),
            };
        };
        let truth = self.truth.get_mut(key).expect("a request that was noticed");
        match how {
            Behaviour::Done => {
                truth.done = true;
                truth.open_attempts -= 1;
                self.position += 1;
                Reply::Written(wire::Written {
                    outcome: WriteOutcome::Stored { version: 1 },
                    position: Index(self.position),
                })
            }
            // the attempt may take effect at any time
            Behaviour::LostAfterAll => Reply::LeadershipLost,
            Behaviour::LostAndDone => {
                truth.done = true;
                Reply::LeadershipLost
            }
            Behaviour::NotLeader(leader) => {
                truth.open_attempts -= 1;
                not_leader(leader)
            }
            Behaviour::Replaced => {
                truth.open_attempts -= 1;
                Reply::Replaced
            }
            Behaviour::Busy => {
                truth.open_attempts -= 1;
                Reply::Busy { reason: BusyReason::Waiting }
            }
            Behaviour::Forming => {
                truth.open_attempts -= 1;
                Reply::Forming { missing: vec!["n3".into()] }
            }
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(test_support::effort::share(400)))]

    #[test]
    fn every_request_finishes_once_with_a_correct_outcome(
        steps in proptest::collection::vec(step(), 0..120)
    ) {
        Walk::run(&steps);
    }
}
