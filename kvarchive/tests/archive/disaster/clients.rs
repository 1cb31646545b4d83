//! The clients that write during the faults. Each logs in as a separate user, and records the
//! expected effect of its writes. They retry a request until it is answered, so no outcome stays
//! unknown.

use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use clerk::{Clerk, Index, LeaseId, NewLease, Options, RangeRead, Step, Txn};
use serde_json::Value;
use tests::cli::kvcli_command;
use tests::wait::let_pass;
use tests::{Cluster, CommandOutput};

use super::recording::{self, Changes, Point, Recording, Write};
use crate::archive::now_ms;
use crate::facts::{self, Facts, Item};

/// The timeout of a request. It is far longer than any fault.
const TIMEOUT: Duration = Duration::from_secs(200);

/// How many of its latest writes a client chooses from, when it picks a past position to revert to
/// or read at.
const LOOK_BACK_MAX: usize = 200;

/// The TTL of a lease that does not expire during a test.
const LONG_TTL: Duration = Duration::from_secs(24 * 3600);

const EXPIRING_KEY: &str = "expiry/key";

/// One round of a client's work, which makes one write at most.
type Round = fn(&mut Client);

/// Each client's name, which is also its user's, with the function that the client calls in a loop.
const KINDS: [(&str, Round); 6] = [
    ("plain", Client::write_key),
    ("txn", Client::transact),
    ("revert", Client::write_and_revert),
    ("lease", Client::use_lease),
    ("expiry", Client::watch_expiry),
    ("root", Client::manage_user),
];

pub(super) struct Client {
    recording: Recording,
    /// The keys, leases and users that this client's writes so far must have left in the cluster.
    facts: Facts,
    round: Round,
    /// The last time and position at which the client knew its short-lived lease to exist. `None`
    /// if it has no such lease, or has seen it expire.
    alive: Option<Point>,
    clerk: Clerk,
    kvcli_args: Vec<String>,
    random: fastrand::Rng,
}

/// Adds a user for each of [`KINDS`], and returns their clients. Also makes `cluster` run `kvcli`
/// as the admin `root`.
pub(super) fn prepare(cluster: &mut Cluster, random: &mut fastrand::Rng) -> Vec<Client> {
    let mut clients = Vec::new();
    for (name, round) in KINDS {
        let token_file = token_file(cluster, name);
        let token_option = format!("--token-file={}", token_file.display());
        cluster.kvcli(["user", "add", name]).expect_code(0);
        cluster.kvcli(["user", "token", name, token_file.to_str().unwrap()]).expect_code(0);
        if name == "root" {
            cluster.kvcli(["user", "grant", name, "admin", "--all"]).expect_code(0);
            cluster.kvcli_args = vec![token_option.clone()];
        } else {
            cluster.kvcli(["user", "grant", name, "write", &format!("{name}/")]).expect_code(0);
        }
        let options = Options::default().with_timeout(TIMEOUT).with_token_file(token_file);
        clients.push(Client {
            recording: Recording { name, writes: Vec::new() },
            facts: Facts::new(),
            round,
            alive: None,
            clerk: Clerk::new(cluster.endpoints().split(','), options).unwrap(),
            kvcli_args: vec![
                token_option,
                format!("--endpoints={}", cluster.endpoints()),
                format!("--timeout={}s", TIMEOUT.as_secs()),
            ],
            random: random.fork(),
        });
    }
    clients
}

pub(super) fn token_file(cluster: &Cluster, user: &str) -> PathBuf {
    cluster.path().join(format!("{user}.token"))
}

/// Returns the only key in this test that is attached to a lease short enough to expire.
pub(super) fn expiring_key() -> Item {
    Item::Key(EXPIRING_KEY.to_owned())
}

impl Client {
    pub(super) fn run(mut self, must_stop: &AtomicBool) -> Recording {
        while !must_stop.load(Ordering::Relaxed) {
            (self.round)(&mut self);
            let_pass(Duration::from_millis(self.random.u64(..80)));
        }
        if let Some(alive) = self.alive {
            self.record_expiry(alive, Point::NEVER);
        }
        assert!(self.recording.len() > 0, "{} has written nothing", self.recording.name);
        self.recording
    }

    /// Puts, appends to or deletes a key.
    fn write_key(&mut self) {
        let key = self.random_key();
        let value = self.new_value();
        let old = self.facts.get(&Item::Key(key.clone())).cloned();
        let began_ms = now_ms();
        let (position, new) = match (old, self.random.u8(..3)) {
            (Some(_), 0) => (self.clerk.delete(&key).unwrap().position, None),
            (Some(old), 1) => {
                (self.clerk.append(&key, &value).unwrap().position, Some(old + &value))
            }
            _ => (self.clerk.put(&key, &value).unwrap().position, Some(value)),
        };
        self.record(began_ms, position, vec![(Item::Key(key), new)]);
    }

    /// Writes two keys in a transaction that also reads at a past position. That read checks that
    /// the archive's replay has the key history, without which the transaction would fail.
    fn transact(&mut self) {
        let keys = [self.random_key(), "txn/last".to_owned()];
        let value = self.new_value();
        let put = clerk::Write::Put { lease: None, value: value.as_bytes() };
        let mut txn = Txn::default();
        if let Some(count) = self.random_past() {
            let position = Index(self.recording.writes[count - 1].latest.position);
            txn.then.push(Step::Read(RangeRead::key("txn/last").at(position)));
        }
        txn.then.extend(keys.iter().map(|key| Step::Write { key: key.as_bytes(), write: put }));
        let began_ms = now_ms();
        let position = self.clerk.txn(&txn).unwrap().position;
        let changes = keys.iter().map(|key| (Item::Key(key.clone()), Some(value.clone())));
        self.record(began_ms, position, changes.collect());
    }

    /// Usually writes a key, but about one time in 20 reverts all of the client's keys to a recent
    /// position.
    fn write_and_revert(&mut self) {
        let Some(count) = self.random_past().filter(|_| self.random.u8(..20) == 0) else {
            return self.write_key();
        };
        let past = self.recording.facts_after(count);
        if past == self.facts {
            return;
        }
        let removals = self.facts.keys().map(|item| (item.clone(), None));
        let changes = removals.chain(past.into_iter().map(|(item, value)| (item, Some(value))));
        let to = self.recording.writes[count - 1].latest.position;
        self.kvcli(&format!("revert --prefix revert/ --to {to} --yes"), changes.collect());
    }

    /// Grants a lease, attaches a key to it, or revokes it.
    fn use_lease(&mut self) {
        let leases = Vec::from_iter(self.facts.keys().filter_map(|item| match item {
            Item::Lease { id, .. } => Some(*id),
            _ => None,
        }));
        let began_ms = now_ms();
        let Some(&id) = leases.get(self.random.usize(..4)) else {
            let id = self.clerk.grant_lease(LONG_TTL).unwrap();
            let granted = (self.lease(id), Some(LONG_TTL.as_millis().to_string()));
            return self.record(began_ms, id.position().unwrap(), vec![granted]);
        };
        if self.random.u8(..5) > 0 {
            let key = self.random_key();
            let value = self.new_value();
            let position = self.clerk.put_leased(&key, &value, id).unwrap().position;
            let attached = (Item::Key(key), Some(facts::value(value, Some(id))));
            return self.record(began_ms, position, vec![attached]);
        }
        // The answer to a revocation has no position, so two reads enclose it.
        let earliest = self.now();
        self.clerk.revoke_lease(id).unwrap();
        let latest = self.now();
        let suffix = facts::value("", Some(id));
        let keys = self.facts.iter().filter(|(_, value)| value.ends_with(&suffix));
        let ended = keys.map(|(key, _)| key.clone()).chain([self.lease(id)]);
        self.record_between(earliest, latest, ended.map(|item| (item, None)).collect());
    }

    /// Writes a key with a 2-second lease. If such a key is already written, reads it instead, and
    /// records the expiry once the key is gone.
    fn watch_expiry(&mut self) {
        if let Some(alive) = self.alive.take() {
            let began_ms = now_ms();
            let reading = self.clerk.get(EXPIRING_KEY).unwrap();
            let position = reading.position.0;
            match reading.record {
                Some(_) => self.alive = Some(Point { time_ms: began_ms, position }),
                None => self.record_expiry(alive, Point { time_ms: now_ms(), position }),
            }
            return;
        }
        let value = self.new_value();
        let ttl_ms = 2000;
        let time_ms = now_ms();
        let lease = NewLease::Ttl { ttl_ms };
        let position = self.clerk.put_leased(EXPIRING_KEY, &value, lease).unwrap().position;
        let id = LeaseId::granted_at(position);
        let changes = vec![
            (self.lease(id), Some(ttl_ms.to_string())),
            (expiring_key(), Some(facts::value(value, Some(id)))),
        ];
        self.record(time_ms, position, changes);
        self.alive = Some(Point { time_ms, position: position.0 });
    }

    fn record_expiry(&mut self, alive: Point, gone: Point) {
        let changes = self.facts.keys().map(|item| (item.clone(), None)).collect();
        self.record_between(alive, gone, changes);
    }

    /// In about one call of ten, adds a user, grants it a role, or removes it.
    fn manage_user(&mut self) {
        // Each round starts a process, so there are fewer.
        if self.recording.len() > 0 && self.random.u8(..10) > 0 {
            return;
        }
        let name = format!("root{}", self.random.u8(..5));
        let prefix = self.new_value();
        let user = Item::User(name.clone());
        let (command, new) = match self.facts.get(&user).map(String::as_str) {
            None => (format!("user add {name}"), Some(String::new())),
            Some("") => (format!("user grant {name} read {prefix}"), Some(prefix)),
            Some(_) => (format!("user remove {name}"), None),
        };
        self.kvcli(&command, vec![(user, new)]);
    }

    fn random_key(&mut self) -> String {
        format!("{}/{}", self.recording.name, self.random.u8(..30))
    }

    /// Returns a value that this client has never written.
    fn new_value(&self) -> String {
        format!("v{};", self.recording.len())
    }

    fn lease(&self, id: LeaseId) -> Item {
        Item::Lease { user: self.recording.name.to_owned(), id }
    }

    /// Picks one of the client's recent writes at random, and returns its number, counted from 1.
    /// Returns `None` if the client has not written yet.
    fn random_past(&mut self) -> Option<usize> {
        let len = self.recording.len();
        (len > 0).then(|| len - self.random.usize(..len.min(LOOK_BACK_MAX)))
    }

    /// Returns the current time and the cluster's current position, which it learns from a read.
    fn now(&self) -> Point {
        let position = self.clerk.get(format!("{}/any", self.recording.name)).unwrap().position.0;
        Point { time_ms: now_ms(), position }
    }

    /// Runs `kvcli ARGS`, which must make one write, and records `changes` as that write's effect.
    fn kvcli(&mut self, args: &str, changes: Changes) {
        let mut command = kvcli_command(&self.kvcli_args);
        command.args(["-o", "json"]).args(args.split(' '));
        let began_ms = now_ms();
        let ran = CommandOutput::run(command, b"").expect_code(0);
        let output: Value = serde_json::from_slice(&ran.stdout).unwrap();
        self.record(began_ms, Index(output["position"].as_u64().unwrap()), changes);
    }

    /// Records a write that was sent at `began_ms`, and has just been acknowledged at `position`.
    fn record(&mut self, began_ms: u64, Index(position): Index, changes: Changes) {
        let earliest = Point { time_ms: began_ms, position };
        self.record_between(earliest, Point { time_ms: now_ms(), position }, changes);
    }

    fn record_between(&mut self, earliest: Point, latest: Point, changes: Changes) {
        recording::apply(&mut self.facts, &changes);
        self.recording.writes.push(Write { earliest, latest, changes });
    }
}
