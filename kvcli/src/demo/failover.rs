//! Kills the leader while clients append, then checks that no acknowledged append is missing.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use clerk::{Clerk, ClerkError, Options, Stored};

use super::context::{CheckFailed, DemoContext, say};
use super::judge::{Outcome, judge, token};

/// Clients that append concurrently to the same key.
const CLIENTS: usize = 4;
/// Acknowledged appends of *each* client before the leader is killed, and again afterwards.
const APPENDS_EACH_MIN: usize = 25;
/// Minimal time of writing before the leader is killed.
const WRITING_MIN: Duration = Duration::from_millis(250);
/// Appends of a client at most: all together must fit into the longest value, 1 MiB.
const APPENDS_EACH_MAX: usize = 16_000;
/// If clients make no more progress than this, the demo fails instead of waiting.
const STUCK_AFTER: Duration = Duration::from_secs(60);
const KEY: &str = "appends";

/// Kills the leader under load, measures the gap, checks the data, and restarts the node.
pub(super) fn failover(demo: &mut DemoContext) -> anyhow::Result<()> {
    let writers = Writers::start(demo)?;
    demo.interrupts.sleep(WRITING_MIN)?;
    writers.wait_for(demo, &[APPENDS_EACH_MIN; CLIENTS])?;

    let killed = demo.wait_leader()?;
    let killed_at = Instant::now();
    demo.cluster.nodes[killed].kill()?;
    let successor = demo.wait_leader()?;
    let took = killed_at.elapsed();
    // The clients must also make progress with the new leader.
    let more = writers.progress().map(|done| done + APPENDS_EACH_MIN);
    writers.wait_for(demo, &more)?;
    let outcomes = writers.stop()?;

    let found = clerk(demo)?.get(KEY)?.value;
    let verdict = judge(&found.map_or_else(Vec::new, |found| found.value), &outcomes);
    let name = |at: usize| demo.cluster.nodes[at].name.as_str();
    say(&format!(
        "killed {}: {} leads after {} ms; {verdict}",
        name(killed),
        name(successor),
        took.as_millis()
    ))?;
    if !verdict.holds() {
        anyhow::bail!(CheckFailed("a promise was broken: please report this".to_owned()));
    }

    let restarted_at = Instant::now();
    demo.cluster.restart(killed)?;
    demo.wait_caught_up(killed)?;
    let name = &demo.cluster.nodes[killed].name;
    say(&format!(
        "restarted {name}: it has caught up after {} ms",
        restarted_at.elapsed().as_millis()
    ))?;
    Ok(())
}

fn clerk(demo: &DemoContext) -> Result<Clerk, ClerkError> {
    let options = Options { timeout: STUCK_AFTER, ..Options::default() };
    Clerk::new(demo.cluster.nodes.iter().map(|node| &node.client_addr), options)
}

/// The result of an append, for the check.
fn outcome_of(answer: &Result<Stored, ClerkError>) -> Outcome {
    match answer {
        Ok(_) => Outcome::Done,
        Err(ClerkError::Unknown { .. } | ClerkError::Refused { .. } | ClerkError::Local { .. }) => {
            Outcome::Unknown
        }
        _ => Outcome::NotDone,
    }
}

/// Clients that append one token after the other until they are stopped.
struct Writers {
    stop: Arc<AtomicBool>,
    acknowledged: Arc<[AtomicUsize; CLIENTS]>,
    threads: Vec<JoinHandle<Vec<Outcome>>>,
}

impl Writers {
    fn start(demo: &DemoContext) -> anyhow::Result<Writers> {
        let stop = Arc::new(AtomicBool::new(false));
        let acknowledged: Arc<[AtomicUsize; CLIENTS]> = Arc::default();
        let mut threads = Vec::new();
        for client in 0..CLIENTS {
            let clerk = clerk(demo)?;
            let (stop, acknowledged) = (Arc::clone(&stop), Arc::clone(&acknowledged));
            threads.push(std::thread::spawn(move || {
                let mut outcomes = Vec::new();
                while !stop.load(Ordering::Relaxed) && outcomes.len() < APPENDS_EACH_MAX {
                    let outcome = outcome_of(&clerk.append(KEY, token(client, outcomes.len())));
                    acknowledged[client]
                        .fetch_add(usize::from(outcome == Outcome::Done), Ordering::Relaxed);
                    outcomes.push(outcome);
                }
                outcomes
            }));
        }
        Ok(Writers { stop, acknowledged, threads })
    }

    fn progress(&self) -> [usize; CLIENTS] {
        std::array::from_fn(|client| self.acknowledged[client].load(Ordering::Relaxed))
    }

    /// Waits until each client has this many acknowledged appends, or cannot make more.
    fn wait_for(&self, demo: &mut DemoContext, goals: &[usize; CLIENTS]) -> anyhow::Result<()> {
        let deadline = Instant::now() + STUCK_AFTER;
        while self.progress().iter().zip(goals).any(|(done, goal)| done < goal) {
            demo.cluster.check_running()?;
            if self.threads.iter().any(JoinHandle::is_finished) || Instant::now() >= deadline {
                let why = format!(
                    "the clients got stuck: {:?} appends acknowledged, {goals:?} wanted",
                    self.progress()
                );
                anyhow::bail!(CheckFailed(why));
            }
            demo.interrupts.sleep(Duration::from_millis(2))?;
        }
        Ok(())
    }

    /// Returns the result of each append of each client.
    fn stop(mut self) -> anyhow::Result<Vec<Vec<Outcome>>> {
        self.stop.store(true, Ordering::Relaxed);
        let joined = self.threads.drain(..).map(JoinHandle::join).collect::<Result<_, _>>();
        joined.map_err(|_| anyhow::anyhow!("a client of the demo panicked"))
    }
}

impl Drop for Writers {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::Relaxed); // after an interrupt the threads are not joined
    }
}
