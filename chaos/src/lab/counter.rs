//! M-R: a counter that all clients increment. The counter is a key's
//! version: it counts appends.

use std::time::{Duration, Instant};

use checker::{Call, Outcome};
use clerk::{Clerk, Options};

use super::parameters::{MaxLog, NEVER};
use super::partition::addresses;
use super::stage::{Caller, Stage, Work, broken};
use crate::exit::{Exit, Failure};

const COUNTER: &str = "counter";
/// The labs' own time limit for a counter to be equal on all nodes.
const EVERYWHERE: Duration = Duration::from_secs(29);
/// The timeout of a client that cannot succeed.
const TIMEOUT: Duration = Duration::from_secs(2);

/// Increments the counter; returns the new count.
fn increment(client: &mut Caller) -> Result<u64, Failure> {
    client.append(COUNTER, "+")
}

/// Waits until each of these nodes has exactly this count.
fn wait_counter(stage: &mut Stage, nodes: &[String], count: u64) -> Result<(), Failure> {
    let deadline = Instant::now() + EVERYWHERE;
    for name in nodes {
        let node = stage.cluster.nodes().iter().find(|node| node.name == *name).expect("a node");
        let options = Options { timeout: Duration::from_secs(1), ..Options::default() };
        let clerk = Clerk::new([node.client_addr.clone()], options)
            .map_err(|error| Exit::Internal.with_message(error))?;
        loop {
            let found = clerk
                .get_stale(COUNTER)
                .map(|reading| reading.value.map_or(0, |value| value.version));
            match found {
                Ok(found) if found == count => break,
                Ok(found) if found > count => {
                    return Err(broken(format!("{name} counts {found} after {count} increments")));
                }
                _ if Instant::now() > deadline => {
                    return Err(Exit::Late
                        .with_message(format!("{name} does not count to {count}: {found:?}")));
                }
                _ => stage.pass(Duration::from_millis(10))?,
            }
        }
    }
    Ok(())
}

/// Ends a case: every node must have this count, and the history must be linearizable.
fn conclude(mut stage: Stage, count: u64) -> Result<String, Failure> {
    let names = stage.names();
    wait_counter(&mut stage, &names, count)?;
    stage.client(0).get(COUNTER)?;
    stage.converge()?;
    Ok(format!("{} calls; every node counts {count}", stage.judge()?))
}

pub(crate) fn in_sequence(seed: u64) -> Result<String, Failure> {
    let mut stage = Stage::new(3, false, NEVER, seed)?;
    let names = stage.names();
    for count in 1..=10 {
        stage.with_client(increment)?;
        wait_counter(&mut stage, &names, count)?;
    }
    conclude(stage, 10)
}

pub(crate) fn concurrently(seed: u64) -> Result<String, Failure> {
    let mut stage = Stage::new(3, false, NEVER, seed)?;
    let mut clients = Vec::new();
    for number in 0..50 {
        let mut client = stage.client(number);
        clients.push(stage.spawn("c1", move || increment(&mut client))?);
    }
    stage.finish(clients)?;
    conclude(stage, 50)
}

/// A hundred increments, a restart of all nodes, and one more increment.
pub(crate) fn restart(shutdown: bool, max_log: MaxLog, seed: u64) -> Result<String, Failure> {
    let mut stage = Stage::new(3, false, max_log, seed)?;
    stage.with_client(|client| (0..100).try_for_each(|_| increment(client).map(drop)))?;
    stage.converge()?;
    // The labs' limit is stricter here than in other cases.
    if max_log.is_some_and(|max| stage.longest_log() > 2 * max) {
        return Err(broken(format!("a log had {} bytes", stage.longest_log())));
    }
    stage.restart_all()?;
    if shutdown {
        stage.converge()?;
        kill_during_appends(&mut stage)?;
    }
    stage.with_client(increment)?;
    conclude(stage, 101)
}

pub(crate) fn shutdown(seed: u64) -> Result<String, Failure> {
    let mut stage = Stage::new(3, false, NEVER, seed)?;
    kill_during_appends(&mut stage)?;
    conclude(stage, 0)
}

/// A hundred clients append, and all nodes are killed halfway. Every call must end while they are
/// down. A later read shows the checker which appends have happened.
fn kill_during_appends(stage: &mut Stage) -> Result<(), Failure> {
    let endpoints = addresses(stage, &stage.names());
    let (mut clients, mut kill) = (Vec::new(), 0);
    for number in 1..=100 {
        let mut client = stage.client_of(number, endpoints.clone(), TIMEOUT);
        let append = Call::Append { key: "burst".into(), value: format!("{number};").into() };
        clients.push(stage.spawn("c1", move || client.call(append))?);
        if number == 50 {
            kill = stage.inject("kill all")?;
        }
    }
    stage.finish(clients)?;
    stage.heal(kill)?;
    stage.client(0).get("burst").map(drop)
}

pub(crate) fn leader_failure(seed: u64) -> Result<String, Failure> {
    let mut stage = Stage::new(3, false, NEVER, seed)?;
    stage.with_client(increment)?;
    let leader = stage.leader()?;
    let cut = stage.inject(&format!("partition {leader}"))?;
    let ways = stage.inject(&format!("one-way c1 {leader}"))?;
    let count = stage.with_client(increment)?;
    let names = stage.names();
    let others: Vec<String> = names.iter().filter(|name| **name != leader).cloned().collect();
    wait_counter(&mut stage, &others, count)?;
    stage.heal(ways)?;
    stage.heal(cut)?;
    conclude(stage, 2)
}

pub(crate) fn leader_partition(seed: u64) -> Result<String, Failure> {
    const DECREMENTS: usize = 100;
    let mut stage = Stage::new(3, false, NEVER, seed)?;
    stage.with_client(increment)?;
    let leader = stage.leader()?;
    let names = stage.names();
    let others: Vec<String> = names.iter().filter(|name| **name != leader).cloned().collect();
    let address = addresses(&stage, std::slice::from_ref(&leader));
    // Clients of c2 reach only the leader, and the leader reaches no other node.
    let mut faults = vec![stage.inject(&format!("partition {leader}"))?];
    faults.push(stage.inject(&format!("one-way c2 {}", others.join(",")))?);
    faults.push(stage.inject(&format!("one-way c1 {leader}"))?);
    let mut burst: Vec<Work<Outcome>> = Vec::new();
    for number in 0..DECREMENTS {
        let mut client = stage.client_of(1 + number, address.clone(), TIMEOUT);
        burst.push(stage.spawn("c2", move || {
            Ok(client
                .call(Call::Append {
                    key: "never".into(),
                    value: format!("-{number};").into_bytes(),
                })?
                .outcome)
        })?);
    }
    stage.pass(Duration::from_millis(10))?;
    let count = stage.with_client(increment)?;
    // Our clients retry at the node that the old leader names after it has stepped down, which they
    // cannot reach. So their calls end at the timeout, or succeed at the new leader after the
    // partition. The labs' leader keeps the calls waiting and fails them afterwards.
    let mut answered = 0;
    for outcome in stage.finish(burst)? {
        match outcome {
            Outcome::Ok(_) => return Err(broken("a decrement succeeded in the minority")),
            Outcome::Fail | Outcome::Unknown => answered += 1,
        }
    }
    for id in faults {
        stage.heal(id)?;
    }
    stage.converge()?;
    wait_counter(&mut stage, &names, 2)?;
    if let Some(found) = stage.client(1000).get("never")? {
        return Err(broken(format!(
            "decrements that the minority had accepted took effect: {found:?}"
        )));
    }
    stage.judge()?;
    Ok(format!("{answered} decrements answered, none succeeded; every node counts {count}"))
}
