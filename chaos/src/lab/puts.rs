//! The labs' driver of M-K: clients compete for one key, or for a hundred, with conditional puts.

use checker::{Answer, Outcome};
use fastrand::Rng;

use super::parameters::{Length, Parameters};
use super::stage::{Caller, Stage, Stop, broken};
use crate::exit::Failure;

/// The number of keys in the cases with random keys.
const KEYS: usize = 100;

/// The results of one client's puts.
#[derive(Clone, Copy, Default)]
struct PutCounts {
    done: u64,
    refused: u64,
    maybe: u64,
}

pub(crate) fn run(parameters: &Parameters, length: Length, seed: u64) -> Result<String, Failure> {
    let mut stage =
        Stage::new(parameters.servers, parameters.unreliable, parameters.max_log, seed)?;
    let keys = if parameters.random_keys { KEYS } else { 1 };
    let mut all = PutCounts::default();
    for round in 0..length.rounds {
        let stop = Stop::default();
        let mut clients = Vec::new();
        for number in 0..parameters.clients {
            let random = Rng::with_seed(seed ^ (round << 32) ^ number as u64);
            let client = Client {
                caller: stage.client(number),
                name: format!("{round} {number}"),
                keys,
                random,
                stop: stop.clone(),
            };
            clients.push(stage.spawn(["c1", "c2"][number % 2], move || client.contend())?);
        }
        for counts in stage.round(parameters, length.load, &stop, clients)? {
            all = PutCounts {
                done: all.done + counts.done,
                refused: all.refused + counts.refused,
                maybe: all.maybe + counts.maybe,
            };
        }
        let mut independent = stage.client(parameters.clients);
        let mut versions = 0;
        for key in 0..keys {
            versions += independent.get(&name(key))?.map_or(0, |(version, _)| version);
        }
        if versions < all.done || versions > all.done + all.maybe {
            return Err(broken(format!(
                "{} puts succeeded, {} maybe, and the versions add up to {versions}",
                all.done, all.maybe
            )));
        }
        stage.judge()?;
    }
    stage.converge()?;
    let calls = stage.judge()?;
    let PutCounts { done, refused, maybe } = all;
    let log = stage.longest_log();
    Ok(format!(
        "{} rounds, {calls} calls, {done} puts, {refused} refused, {maybe} maybe, longest log \
         {log} bytes",
        length.rounds
    ))
}

fn name(key: usize) -> String {
    if key == 0 { "k".into() } else { format!("k{key}") }
}

struct Client {
    caller: Caller,
    name: String,
    keys: usize,
    random: Rng,
    stop: Stop,
}

impl Client {
    fn contend(mut self) -> Result<PutCounts, Failure> {
        let mut counts = PutCounts::default();
        let mut writes = 0;
        // On a slow machine a client goes on until at least one put has succeeded.
        while !self.stop.is_set() || counts.done == 0 {
            let key = name(self.random.usize(..self.keys));
            let seen = self.caller.get(&key)?;
            let version = seen.as_ref().map_or(0, |(version, _)| *version);
            let mine = format!("{} {writes}", self.name).into_bytes();
            writes += 1;
            let ended = self.caller.put_at(&key, seen, mine.clone())?;
            match ended.outcome {
                Outcome::Ok(Answer::Flag(true)) => {
                    counts.done += 1;
                    if ended.version != Some(version + 1) {
                        return Err(broken(format!(
                            "a put at version {version} made version {:?}",
                            ended.version
                        )));
                    }
                    // A client that reads this version must read this value.
                    if let Some((found, value)) = self.caller.get(&key)?
                        && found == version + 1
                        && value != mine
                    {
                        return Err(broken(format!(
                            "version {found} is {value:?}, and {mine:?} was put as that"
                        )));
                    }
                }
                Outcome::Ok(Answer::Flag(false)) => counts.refused += 1,
                Outcome::Unknown => counts.maybe += 1,
                other => {
                    return Err(broken(format!(
                        "client {}: a put did not finish by retrying: {other:?}",
                        self.name
                    )));
                }
            }
        }
        Ok(counts)
    }
}
