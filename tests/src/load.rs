//! A background load of appending clients, whose results are recorded and checked.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, LazyLock};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use checker::{Answer, Call, Limits, Op, Outcome, Recording, Verdict};
use clerk::Options;
use test_support::{effort, host};

use crate::client::{Client, Failed};

/// The pause between two appends of a `Load::start_light` client, unless the tests run with
/// `--full`. Without it the clients take a whole core, even while their test only waits.
const QUICK_PAUSE: Duration = Duration::from_millis(10);

/// The recorded appends of a [`Load`], with one list for each client.
pub struct AppendRecording(Vec<Vec<Op>>);

impl AppendRecording {
    /// Returns the number of acknowledged appends.
    pub fn done(&self) -> usize {
        self.0.iter().flatten().filter(|op| matches!(op.outcome, Outcome::Ok(_))).count()
    }

    /// Reads every client's key through `endpoints`, and checks that the recording is linearizable.
    ///
    /// # Panics
    ///
    /// Panics if a read fails, or if an append is lost, duplicated or out of order.
    #[track_caller]
    pub fn check_all(&self, endpoints: &str) {
        self.check_all_with(Client::new(endpoints, crate::wait::WAIT_MAX));
    }

    #[track_caller]
    fn check_all_with(&self, mut reader: Client) {
        let mut ops = self.0.concat();
        for client in 0..self.0.len() {
            let read = Op::new("reader", Call::Get { key: Load::key(client).into() }, now_ns());
            let value = reader.get(&Load::key(client)).expect("a read");
            ops.push(read.ok(now_ns(), Answer::Value(value)));
        }
        assert_linearizable(ops);
        let times_ns = self.0.iter().flatten().filter_map(|op| Some(op.return_ns? - op.call_ns));
        let longest_ms = times_ns.max().unwrap_or(0) / 1_000_000;
        host::report(format!("{} appends; the longest took {longest_ms} ms", self.done()));
    }
}

/// Asserts that `ops` form a linearizable recording.
///
/// # Panics
///
/// Panics on an invalid operation or a violation, and if the checker cannot decide.
#[track_caller]
pub fn assert_linearizable(ops: impl IntoIterator<Item = Op>) {
    let mut recording = Recording::new();
    for op in ops {
        recording.push(op).expect("a valid operation");
    }
    match checker::check(&recording, &Limits::default()) {
        Verdict::Linearizable => {}
        Verdict::Violation(violation) => panic!("{violation}"),
        Verdict::Unknown(why) => panic!("{why}"),
    }
}

/// Returns the timestamp for a recorded operation: nanoseconds since this function's first use in
/// this process.
pub fn now_ns() -> u64 {
    static START: LazyLock<Instant> = LazyLock::new(Instant::now);
    START.elapsed().as_nanos().try_into().expect("less than 500 years")
}

/// Clients that append until told to stop, each to its own key.
pub struct Load {
    stop: Arc<AtomicBool>,
    done: Arc<AtomicUsize>,
    clients: Vec<JoinHandle<Vec<Op>>>,
    options: Options,
}

impl Load {
    pub fn start(endpoints: &str, clients: usize) -> Load {
        Load::spawn(endpoints, clients, None, Duration::ZERO)
    }

    /// Starts appending clients that pause between appends to save processor time, unless the tests
    /// run with `--full`. It is for tests that mostly wait, and need no write in flight at a
    /// certain moment.
    pub fn start_light(endpoints: &str, clients: usize, tls: Option<clerk::Tls>) -> Load {
        Load::spawn(
            endpoints,
            clients,
            tls,
            if effort::is_quick() { QUICK_PAUSE } else { Duration::ZERO },
        )
    }

    fn spawn(endpoints: &str, clients: usize, tls: Option<clerk::Tls>, pause: Duration) -> Load {
        let stop = Arc::new(AtomicBool::new(false));
        let done = Arc::new(AtomicUsize::new(0));
        let options = Options::default().with_timeout(Duration::from_secs(20)).with_tls(tls);
        let clients = (0..clients).map(|client| {
            let stop = stop.clone();
            let done = done.clone();
            let clerk = Client::with_options(endpoints, options.clone());
            std::thread::spawn(move || append_until(&stop, &done, client, clerk, pause))
        });
        Load { clients: clients.collect(), stop, done, options }
    }

    /// Returns the key that a client appends to.
    pub fn key(client: usize) -> String {
        format!("load-{client}")
    }

    /// Returns the number of acknowledged appends so far.
    pub fn done(&self) -> usize {
        self.done.load(Ordering::Relaxed)
    }

    /// Waits for `more` further acknowledged appends, as proof that the cluster serves.
    ///
    /// # Panics
    ///
    /// Panics after [`crate::wait::WAIT_MAX`].
    pub fn wait_progress(&self, more: usize) {
        let goal = self.done() + more;
        crate::wait_until(
            &format!("{more} more appends are acknowledged"),
            crate::wait::WAIT_MAX,
            || self.done() >= goal,
        );
    }

    /// Stops the clients, and checks that all their appends succeeded.
    ///
    /// # Panics
    ///
    /// Panics unless the cluster still serves, no client has seen an error, and every append is in
    /// its key once.
    #[track_caller]
    pub fn finish_without_errors(self, endpoints: &str) {
        self.wait_progress(2 * self.clients.len());
        let reader = Client::with_options(endpoints, self.options.clone());
        let recording = self.stop();
        assert_eq!(recording.done(), recording.0.iter().flatten().count(), "acknowledged appends");
        recording.check_all_with(reader);
    }

    /// Stops the clients after their pending appends.
    ///
    /// # Panics
    ///
    /// Panics if the thread of a client has panicked.
    pub fn stop(self) -> AppendRecording {
        self.stop.store(true, Ordering::Relaxed);
        AppendRecording(
            self.clients.into_iter().map(|thread| thread.join().expect("no panic")).collect(),
        )
    }
}

fn append_until(
    stop: &AtomicBool,
    done: &AtomicUsize,
    client: usize,
    mut clerk: Client,
    pause: Duration,
) -> Vec<Op> {
    let mut ops = Vec::new();
    while !stop.load(Ordering::Relaxed) {
        let key = Load::key(client);
        let value = format!("x {client} {} y", ops.len());
        let call = Call::Append { key: key.clone().into(), value: value.clone().into() };
        let op = Op::new(client as u64, call, now_ns());
        ops.push(match clerk.append(&key, &value) {
            Ok(_) => {
                done.fetch_add(1, Ordering::Relaxed);
                op.ok(now_ns(), Answer::Done)
            }
            Err(Failed::NotDone(_)) => op.fail(now_ns()),
            Err(Failed::Unknown(_)) => op,
        });
        crate::wait::let_pass(pause);
    }
    ops
}
