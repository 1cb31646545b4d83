//! Clients that use keys, locks, leases, users and the history through `kvcli`, and check every
//! answer. A majority is always up, so any error is a failure.

use std::process::{Child, Stdio};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, RwLock};
use std::thread::JoinHandle;

use checker::{Answer, Call, Op};
use tests::load::{assert_linearizable, now_ns};
use tests::wait::WAIT_MAX;
use tests::{CommandOutput, process, wait_until};

use super::version::Kvcli;

/// The number of clients. Half of them use the old `kvcli`, and half the new one.
const CLIENTS: usize = 4;
/// The key that all clients append to.
const LIST: &str = "app/list";
/// The maximum length of the padding values that clients write to fill the Raft log and the history
/// of past key values.
const FILLER_LEN_MAX: usize = 100_000;
/// A shell script that increments a counter. It loses updates unless the lock has one holder at a
/// time.
const UNDER_LOCK: &str = r#"count=$("$KVCLI" get app/count)
    printf '%s\n' "check-lock app/lock $KV_LOCK_TOKEN" "put app/count $((count + 1))" | "$KVCLI" txn"#;

/// The clients that keep a cluster busy during an upgrade, and the lock and lease that must survive
/// it.
pub(super) struct Workload {
    shared: Arc<Shared>,
    clients: Vec<JoinHandle<Vec<Op>>>,
    /// A `kvcli` process of the earlier release, which holds and renews one lock during the whole
    /// test.
    holder: Child,
    /// The id of a lease that was granted before the upgrade and must survive it. The key
    /// `app/lasting` is attached to it.
    lasting_lease: String,
}

#[derive(Default)]
struct Shared {
    must_stop: AtomicBool,
    /// The number of iterations of its request loop that each client has finished.
    rounds: [AtomicUsize; CLIENTS],
    /// The lock that pauses all clients while it is held for writing. Each client holds it for
    /// reading during a round.
    pause: RwLock<()>,
}

impl Workload {
    /// Starts the clients, half with the `kvcli` of `old_admin` and half with that of `new_admin`.
    /// For `kvcli lock -- COMMAND`, the second half uses `new_supervisor` instead, because an
    /// emulated `kvcli` cannot run commands.
    pub(super) fn start(old_admin: &Kvcli, new_admin: &Kvcli, new_supervisor: &Kvcli) -> Workload {
        let app = old_admin.as_user("app");
        app.run("put app/count 0");
        let lasting_lease = app.run("lease grant 1d");
        app.run(&format!("put --lease {lasting_lease} app/lasting yes"));
        let mut hold = app.command("lock app/held");
        hold.stdout(Stdio::null());
        let holder = process::spawn(hold).expect("kvcli starts");
        wait_until("the lock is held", WAIT_MAX, || !app.run("lock --list app/held").is_empty());

        let shared = Arc::new(Shared::default());
        let mut random = fastrand::Rng::with_seed(tests::host::seed());
        let mut clients = Vec::new();
        for number in 0..CLIENTS {
            let is_old = number % 2 == 0;
            let admin = if is_old { old_admin } else { new_admin };
            let supervisor = if is_old { old_admin } else { new_supervisor };
            let client = Client {
                number,
                admin: admin.clone(),
                app: admin.as_user("app"),
                supervisor: supervisor.as_user("app"),
                random: random.fork(),
                ops: Vec::new(),
            };
            let shared = Arc::clone(&shared);
            clients.push(std::thread::spawn(move || client.work(&shared)));
        }
        Workload { shared, clients, holder, lasting_lease }
    }

    /// Waits until every client has begun and finished another round.
    pub(super) fn wait_progress(&self) {
        let before = self.shared.rounds.each_ref().map(|rounds| rounds.load(Ordering::Relaxed));
        // Each round has its own timeout, because one can take a minute in an emulator.
        for more in 1..=2 {
            for (rounds, before) in self.shared.rounds.iter().zip(before) {
                wait_until("a client makes progress", WAIT_MAX, || {
                    rounds.load(Ordering::Relaxed) >= before + more
                });
            }
        }
    }

    /// Runs `look` while all clients are between two rounds.
    pub(super) fn while_paused(&self, look: impl FnOnce()) {
        let _paused = self.shared.pause.write().expect("a panic ends the process");
        look();
    }

    /// Stops the clients, and checks that their operations were linearizable, that no increment
    /// under the lock was lost, and that the long-lived lock and lease have survived.
    pub(super) fn finish(mut self, admin: &Kvcli) {
        self.shared.must_stop.store(true, Ordering::Relaxed);
        let ops = self.clients.into_iter().flat_map(|client| client.join().expect("no panic"));
        assert_linearizable(ops);
        let rounds: usize = self.shared.rounds.iter().map(|it| it.load(Ordering::Relaxed)).sum();
        assert_eq!(admin.run("get app/count"), rounds.to_string(), "the counter under the lock");

        assert_eq!(self.holder.try_wait().expect("a child"), None, "the held lock was lost");
        self.holder.kill().expect("it runs");
        self.holder.wait().expect("it ends");
        admin.run(&format!("lease revoke {}", self.lasting_lease));
        admin.try_run("get app/lasting").expect_code(1);
        wait_until("all short leases expire", WAIT_MAX, || admin.run("scan app/brief/").is_empty());
        println!("{rounds} rounds with appends, locks, leases, users and old reads: all correct");
    }
}

struct Client {
    number: usize,
    admin: Kvcli,
    /// A `kvcli` of the user `app`, who may use only the keys below `app/`.
    app: Kvcli,
    /// The `kvcli` with which the user `app` runs `kvcli lock -- COMMAND`.
    supervisor: Kvcli,
    random: fastrand::Rng,
    /// The client's recorded appends and reads, for the checker.
    ops: Vec<Op>,
}

impl Client {
    fn work(mut self, shared: &Shared) -> Vec<Op> {
        let rounds = &shared.rounds[self.number];
        while !shared.must_stop.load(Ordering::Relaxed) {
            let _in_round = shared.pause.read().expect("a panic ends the process");
            let unique = format!("c{}r{}", self.number, rounds.load(Ordering::Relaxed));
            self.append_and_read(&unique);
            self.use_locks();
            self.use_leases(&unique);
            self.use_user(&unique);
            self.use_history(&unique);
            rounds.fetch_add(1, Ordering::Relaxed);
        }
        self.ops
    }

    fn append_and_read(&mut self, unique: &str) {
        let value = format!("{unique},");
        let call = Call::Append { key: LIST.into(), value: value.clone().into() };
        let append = Op::new(self.number as u64, call, now_ns());
        self.app.run(&format!("append {LIST} {value}"));
        self.ops.push(append.ok(now_ns(), Answer::Done));

        let read = Op::new(self.number as u64, Call::Get { key: LIST.into() }, now_ns());
        let list = self.app.run(&format!("get {LIST}"));
        self.ops.push(read.ok(now_ns(), Answer::Value(Some(list.into()))));
    }

    fn use_locks(&self) {
        let mut count = self.supervisor.command("lock --wait 60s app/lock -- sh -ec");
        count.arg(UNDER_LOCK);
        CommandOutput::run(count, b"").expect_code(0);
        self.app.try_run("lock --wait 0s app/held -- true").expect_code(1);
    }

    fn use_leases(&self, unique: &str) {
        let lease = self.app.run("lease grant 1h");
        let key = format!("app/leased/{unique}");
        self.app.run(&format!("put --lease {lease} {key} yes"));
        self.app.run(&format!("lease keep {lease}"));
        assert_eq!(self.app.run(&format!("get {key}")), "yes");
        self.app.run(&format!("lease revoke {lease}"));
        self.app.try_run(&format!("get {key}")).expect_code(1);
        self.app.run(&format!("put --ttl 1s app/brief/{unique} yes"));
        assert_eq!(self.app.run("get app/lasting"), "yes");
    }

    fn use_user(&self, name: &str) {
        self.admin.add_user(name);
        self.admin.run(&format!("user grant {name} write guests/"));
        let guest = self.admin.as_user(name);
        guest.run(&format!("put guests/last {name}"));
        // The code is 4, *unknown*, if a slow node has not answered an earlier attempt. The final
        // check of the counter shows that the write was refused there, too.
        guest.try_run("put app/count 0").expect_one_of(&[4, 5]);
        self.admin.run(&format!("user remove {name}"));
        // The code is 3, *not done*, if one node is still starting and so cannot refuse the token.
        guest.try_run("put guests/last removed").expect_one_of(&[3, 4, 5]);
        assert_ne!(self.admin.run("get guests/last"), "removed");
    }

    /// Overwrites a key, writes a large padding value elsewhere, and checks that `get --at` still
    /// returns the old value. The key history drops the changes of the busiest prefix first, so the
    /// padding does not evict that value.
    fn use_history(&mut self, unique: &str) {
        let key = format!("app/past/{}", self.number);
        let position = self.app.number(&format!("put {key} {unique}"), "position");
        self.app.run(&format!("put {key} overwritten"));
        let fill = self.app.command(&format!("put app/filler/{} -", self.random.u8(..8)));
        let filler = vec![self.random.u8(..); self.random.usize(1..=FILLER_LEN_MAX)];
        CommandOutput::run(fill, &filler).expect_code(0);
        assert_eq!(self.app.run(&format!("get --at {position} {key}")), unique);
    }
}
