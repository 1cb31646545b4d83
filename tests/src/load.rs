//! Clients that append, and the result of every append.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use clerk::Options;

use crate::client::{Client, Failed};

/// The pause between two appends of a light load in a quick run. Without it a load takes a whole
/// core, also while its test only waits.
const QUICK_PAUSE: Duration = Duration::from_millis(10);

/// The result of one append.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Outcome {
    /// The value must contain it once.
    Done,
    /// The value must never contain it.
    NotDone,
    /// The value may contain it once.
    Unknown,
}

/// The text of a client's append number `count`, which is unique.
pub fn token(client: usize, count: usize) -> String {
    format!("x {client} {count} y")
}

/// The results of all appends, per client and in order.
#[derive(Clone, Debug, Default)]
pub struct Account {
    /// By client: the results of appends 0, 1, 2...
    pub told: BTreeMap<usize, Vec<Outcome>>,
    /// The duration of the slowest append.
    pub longest: Duration,
}

impl Account {
    /// The number of appends with this result.
    pub fn count(&self, what: Outcome) -> usize {
        self.told.values().flatten().filter(|told| **told == what).count()
    }

    /// Reads the key of every client of a `Load` through these endpoints, and checks it.
    #[track_caller]
    pub fn check_all(&self, endpoints: &str) {
        self.check_all_with(Client::new(endpoints, crate::wait::WAIT_MAX));
    }

    #[track_caller]
    fn check_all_with(&self, mut reader: Client) {
        for client in self.told.keys() {
            self.check(
                *client,
                &reader.get(&Load::key(*client)).expect("a read").expect("the key exists"),
            );
        }
    }

    /// Panics unless the value matches the results of `client`: every acknowledged append once, in
    /// order; no refused append; any other at most once; and nothing that was never sent. The value
    /// may contain other clients' appends too.
    #[track_caller]
    pub fn check(&self, client: usize, value: &[u8]) {
        let value = std::str::from_utf8(value).expect("tokens are text");
        let told = &self.told[&client];
        let mut places: BTreeMap<usize, Vec<usize>> = BTreeMap::new();
        for (place, piece) in value.split_inclusive('y').enumerate() {
            let words: Vec<&str> = piece.split(' ').collect();
            let [_, of, count, _] = words[..] else { panic!("not a token: {piece:?}") };
            if of.parse() == Ok(client) {
                places.entry(count.parse().expect("a count")).or_default().push(place);
            }
        }
        let mut last_place = None;
        for (count, told) in told.iter().enumerate() {
            let here = places.remove(&count).unwrap_or_default();
            let token = token(client, count);
            match told {
                Outcome::Done => assert_eq!(
                    here.len(),
                    1,
                    "{token:?} was acknowledged and is there {} times",
                    here.len()
                ),
                Outcome::NotDone => assert!(
                    here.is_empty(),
                    "{token:?} was reported as not done and is there {} times",
                    here.len()
                ),
                Outcome::Unknown => assert!(
                    here.len() <= 1,
                    "{token:?} had an unknown outcome and is there {} times",
                    here.len()
                ),
            }
            // An append of unknown outcome may take effect late; acknowledged ones happened one
            // after the other.
            if *told == Outcome::Done {
                assert!(
                    last_place < Some(here[0]),
                    "{token:?} stands before an append that was acknowledged earlier"
                );
                last_place = Some(here[0]);
            }
        }
        assert!(places.is_empty(), "client {client} never sent these: {places:?}");
    }
}

/// Clients that append until told to stop, each to its own key.
pub struct Load {
    stop: Arc<AtomicBool>,
    done: Arc<AtomicUsize>,
    clients: Vec<JoinHandle<(Vec<Outcome>, Duration)>>,
    options: Options,
}

impl Load {
    pub fn start(endpoints: &str, clients: usize) -> Load {
        Load::spawn(endpoints, clients, None, Duration::ZERO)
    }

    /// For tests that mostly wait, and need no write in flight at a certain moment.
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
        let options = Options { timeout: Duration::from_secs(20), tls, ..Options::default() };
        let clients = (0..clients).map(|client| {
            let (stop, done, clerk) =
                (stop.clone(), done.clone(), Client::with_options(endpoints, options.clone()));
            std::thread::spawn(move || append_until(&stop, &done, client, clerk, pause))
        });
        Load { clients: clients.collect(), stop, done, options }
    }

    /// The key that a client appends to.
    pub fn key(client: usize) -> String {
        format!("load-{client}")
    }

    /// The number of acknowledged appends so far.
    pub fn done(&self) -> usize {
        self.done.load(Ordering::Relaxed)
    }

    /// Waits for so many further acknowledged appends, as proof that the cluster serves.
    pub fn wait_progress(&self, more: usize) {
        let goal = self.done() + more;
        crate::wait_until(
            &format!("{more} more appends are acknowledged"),
            crate::wait::WAIT_MAX,
            || self.done() >= goal,
        );
    }

    /// Stops the clients. Panics unless the cluster still serves, no client has seen an error, and
    /// every append is in its key once.
    #[track_caller]
    pub fn finish_without_errors(self, endpoints: &str) {
        self.wait_progress(2 * self.clients.len());
        let reader = Client::with_options(endpoints, self.options.clone());
        let account = self.stop();
        assert_eq!(
            [Outcome::NotDone, Outcome::Unknown].map(|told| account.count(told)),
            [0, 0],
            "appends not done, and of unknown outcome"
        );
        account.check_all_with(reader);
        crate::host::report(format!("the longest append took {} ms", account.longest.as_millis()));
    }

    /// Stops the clients after their pending appends.
    pub fn stop(self) -> Account {
        self.stop.store(true, Ordering::Relaxed);
        let mut account = Account::default();
        for (client, thread) in self.clients.into_iter().enumerate() {
            let (told, longest) = thread.join().expect("a client does not panic");
            account.told.insert(client, told);
            account.longest = account.longest.max(longest);
        }
        account
    }
}

fn append_until(
    stop: &AtomicBool,
    done: &AtomicUsize,
    client: usize,
    mut clerk: Client,
    pause: Duration,
) -> (Vec<Outcome>, Duration) {
    let (mut told, mut longest) = (Vec::new(), Duration::ZERO);
    while !stop.load(Ordering::Relaxed) {
        let start = Instant::now();
        told.push(match clerk.append(&Load::key(client), &token(client, told.len())) {
            Ok(_) => {
                done.fetch_add(1, Ordering::Relaxed);
                Outcome::Done
            }
            Err(Failed::NotDone(_)) => Outcome::NotDone,
            Err(Failed::Unknown(_)) => Outcome::Unknown,
        });
        longest = longest.max(start.elapsed());
        crate::wait::let_pass(pause);
    }
    (told, longest)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn account(told: &[Outcome]) -> Account {
        Account { told: [(3, told.to_vec())].into(), longest: Duration::ZERO }
    }

    fn accepts(told: &[Outcome], value: &str) -> bool {
        std::panic::catch_unwind(|| account(told).check(3, value.as_bytes())).is_ok()
    }

    #[test]
    fn the_account_detects_lost_duplicated_refused_invented_and_reordered_appends() {
        let told = [Outcome::Done, Outcome::Unknown, Outcome::Done, Outcome::NotDone];
        assert!(accepts(&told, "x 3 0 yx 3 2 y"));
        assert!(accepts(&told, "x 3 0 yx 7 0 yx 3 1 yx 3 2 y"));
        assert!(accepts(&told, "x 3 0 yx 3 2 yx 3 1 y"), "an unknown one may land late");
        assert!(!accepts(&told, "x 3 0 y"), "lost");
        assert!(!accepts(&told, "x 3 0 yx 3 2 yx 3 2 y"), "doubled");
        assert!(!accepts(&told, "x 3 0 yx 3 1 yx 3 1 yx 3 2 y"), "doubled, though unknown");
        assert!(!accepts(&told, "x 3 0 yx 3 2 yx 3 3 y"), "refused and there");
        assert!(!accepts(&told, "x 3 0 yx 3 2 yx 3 4 y"), "never sent");
        assert!(!accepts(&told, "x 3 2 yx 3 0 y"), "out of order");
    }
}
