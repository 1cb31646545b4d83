//! Kills the leader while clients append, then checks that no acknowledged append is missing.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use checker::{Answer, Call, Limits, Op, Outcome, Recording, Verdict};
use clerk::{Clerk, ClerkError, Options};

use super::context::{CheckFailed, DemoContext, say};

/// The number of clients that append concurrently to the same key.
const CLIENTS: usize = 4;
/// The number of acknowledged appends that each client must make before the leader is killed, and
/// again afterwards.
const APPENDS_EACH_MIN: usize = 25;
/// The minimum time for which clients write before the leader is killed.
const WRITING_MIN: Duration = Duration::from_millis(250);
/// The maximum number of appends per client. Those of all clients must fit into one value.
const APPENDS_EACH_MAX: usize = 16_000;
/// How long the demo waits for its clients to make progress before it fails.
const STUCK_AFTER: Duration = Duration::from_secs(60);
const KEY: &str = "journal";

/// Kills the leader under load, measures the gap, checks the data, and restarts the node.
pub(super) fn failover(demo: &mut DemoContext) -> anyhow::Result<()> {
    let start = Instant::now();
    let writers = Writers::start(demo, start)?;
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
    let appends = writers.stop()?;

    let read = Op::new("reader", Call::Get { key: KEY.into() }, now_ns(start));
    let found = clerk(demo)?.get(KEY)?.record.map(|found| found.value);
    let verdict = judge(appends, read.ok(now_ns(start), Answer::Value(found)))?;
    let name = |at: usize| demo.cluster.nodes[at].name.as_str();
    say(&format!(
        "killed {}: {} leads after {} ms; {verdict}",
        name(killed),
        name(successor),
        took.as_millis()
    ))?;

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
    let options = Options::default().with_timeout(STUCK_AFTER);
    Clerk::new(demo.cluster.nodes.iter().map(|node| &node.client_addr), options)
}

fn now_ns(start: Instant) -> u64 {
    u64::try_from(start.elapsed().as_nanos()).unwrap_or(u64::MAX)
}

/// Appends a value, and records the call for the linearizability checker.
fn append(clerk: &Clerk, client: usize, value: String, start: Instant) -> Op {
    let call = Call::Append { key: KEY.into(), value: value.clone().into() };
    let op = Op::new(client as u64, call, now_ns(start));
    match clerk.append(KEY, value) {
        Ok(_) => op.ok(now_ns(start), Answer::Done),
        Err(ClerkError::Unknown { .. } | ClerkError::Refused { .. } | ClerkError::Local { .. }) => {
            op
        }
        Err(_) => op.fail(now_ns(start)),
    }
}

/// Checks that the final read shows every acknowledged append once and in order, and returns a
/// summary.
fn judge(appends: Vec<Op>, read: Op) -> anyhow::Result<String> {
    let count = |outcome| appends.iter().filter(|op| op.outcome == outcome).count();
    let done = count(Outcome::Ok(Answer::Done));
    let unknown = count(Outcome::Unknown);
    let mut summary = format!("{done} acknowledged appends: 0 lost, 0 doubled");
    if unknown > 0 {
        summary += &format!(", {unknown} of unknown outcome");
    }
    let mut recording = Recording::new();
    for op in appends {
        recording.push(op)?;
    }
    recording.push(read)?;
    let why = match checker::check(&recording, &Limits::default()) {
        Verdict::Linearizable => return Ok(summary),
        Verdict::Violation(why) => format!("a promise was broken: please report this\n{why}"),
        Verdict::Unknown(why) => format!("the check has no verdict: {why}"),
    };
    Err(CheckFailed(why).into())
}

/// Clients that append one unique value after the other until they are stopped.
struct Writers {
    stop: Arc<AtomicBool>,
    acknowledged: Arc<[AtomicUsize; CLIENTS]>,
    threads: Vec<JoinHandle<Vec<Op>>>,
}

impl Writers {
    fn start(demo: &DemoContext, start: Instant) -> anyhow::Result<Writers> {
        let stop = Arc::new(AtomicBool::new(false));
        let acknowledged: Arc<[AtomicUsize; CLIENTS]> = Arc::default();
        let mut threads = Vec::new();
        for client in 0..CLIENTS {
            let clerk = clerk(demo)?;
            let stop = Arc::clone(&stop);
            let acknowledged = Arc::clone(&acknowledged);
            threads.push(std::thread::spawn(move || {
                let mut ops = Vec::new();
                while !stop.load(Ordering::Relaxed) && ops.len() < APPENDS_EACH_MAX {
                    let op = append(&clerk, client, format!("{client}.{};", ops.len()), start);
                    acknowledged[client].fetch_add(
                        usize::from(matches!(op.outcome, Outcome::Ok(_))),
                        Ordering::Relaxed,
                    );
                    ops.push(op);
                }
                ops
            }));
        }
        Ok(Writers { stop, acknowledged, threads })
    }

    fn progress(&self) -> [usize; CLIENTS] {
        std::array::from_fn(|client| self.acknowledged[client].load(Ordering::Relaxed))
    }

    /// Waits until each client has reached its goal of acknowledged appends. Fails if a client is
    /// stuck or has stopped.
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

    /// Stops the clients, and returns all their appends with the results.
    fn stop(mut self) -> anyhow::Result<Vec<Op>> {
        self.stop.store(true, Ordering::Relaxed);
        let joined = self.threads.drain(..).map(JoinHandle::join).collect::<Result<Vec<_>, _>>();
        joined.map(|ops| ops.concat()).map_err(|_| anyhow::anyhow!("a client of the demo panicked"))
    }
}

impl Drop for Writers {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::Relaxed); // after an interrupt the threads are not joined
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lost_or_doubled_append_fails_the_demo() {
        let append = Op::new(0, Call::Append { key: KEY.into(), value: "0.0;".into() }, 1);
        for (found, fails) in [(Some("0.0;"), false), (None, true), (Some("0.0;0.0;"), true)] {
            let read = Op::new(1, Call::Get { key: KEY.into() }, 3);
            let read = read.ok(4, Answer::Value(found.map(Into::into)));
            let verdict = judge(vec![append.clone().ok(2, Answer::Done)], read);
            assert_eq!(verdict.is_err_and(|error| error.is::<CheckFailed>()), fails, "{found:?}");
        }
    }
}
