//! The labs' common driver of K-A and K-B: clients append and read for three rounds; at the end
//! every acknowledged append must be present once and in order. Also K-A5, where all clients append
//! to one key.

use fastrand::Rng;

use super::parameters::{Length, NEVER, Parameters};
use super::stage::{Caller, Stage, Stop};
use crate::exit::Failure;

/// The minimum number of writes per client and round.
const WRITES_MIN: usize = 2;

pub(crate) fn run(parameters: &Parameters, length: Length, seed: u64) -> Result<String, Failure> {
    let mut stage =
        Stage::new(parameters.servers, parameters.unreliable, parameters.max_log, seed)?;
    let mut appends = 0;
    for round in 0..length.rounds {
        let stop = Stop::default();
        let mut clients = Vec::new();
        for number in 0..parameters.clients {
            let random = Rng::with_seed(seed ^ (round << 32) ^ number as u64);
            let client = Client {
                caller: stage.client(number),
                number,
                all: parameters.clients,
                random,
                stop: stop.clone(),
                written: 0,
            };
            let random_keys = parameters.random_keys;
            let work = move || if random_keys { client.any_key() } else { client.own_key() };
            clients.push(stage.spawn(["c1", "c2"][number % 2], work)?);
        }
        let written = stage.round(parameters, length.load, &stop, clients)?;
        let mut independent = stage.client(parameters.clients);
        for (client, written) in written.iter().enumerate() {
            independent.get(&client.to_string())?;
            appends += written;
        }
    }
    stage.converge()?;
    let calls = stage.judge()?;
    Ok(format!(
        "{} rounds, {calls} calls, {appends} appends, longest log {} bytes",
        length.rounds,
        stage.longest_log()
    ))
}

/// K-A5: five clients append ten tokens each to one key, on a network that loses and delays.
pub(crate) fn one_key(seed: u64) -> Result<String, Failure> {
    const CLIENTS: usize = 5;
    const APPENDS: usize = 10;
    const KEY: &str = "one";
    let mut stage = Stage::new(3, true, NEVER, seed)?;
    let mut independent = stage.client(CLIENTS);
    independent.put(KEY, "", false)?;
    let mut clients = Vec::new();
    for number in 0..CLIENTS {
        let mut caller = stage.client(number);
        let work = move || {
            (0..APPENDS).try_for_each(|count| caller.append(KEY, &token(number, count)).map(drop))
        };
        clients.push(stage.spawn(["c1", "c2"][number % 2], work)?);
    }
    stage.finish(clients)?;
    independent.get(KEY)?;
    stage.converge()?;
    let calls = stage.judge()?;
    Ok(format!("{calls} calls, {} appends to one key, each there once", CLIENTS * APPENDS))
}

fn token(client: usize, count: usize) -> String {
    format!("x {client} {count} y")
}

struct Client {
    caller: Caller,
    number: usize,
    all: usize,
    random: Rng,
    stop: Stop,
    written: usize,
}

impl Client {
    /// Half appends to its own key, half reads, which must show all its appends so far. Returns the
    /// number of appends.
    fn own_key(mut self) -> Result<usize, Failure> {
        let key = self.number.to_string();
        self.caller.put(&key, "", false)?;
        while self.continues() {
            if self.random.bool() {
                self.append(&key)?;
            } else {
                self.caller.get(&key)?;
            }
        }
        Ok(self.written)
    }

    /// 50 % appends, 5 % puts, 45 % reads, of all clients' keys.
    /// Returns the number of appends.
    fn any_key(mut self) -> Result<usize, Failure> {
        while self.continues() {
            let key = self.random.usize(..self.all).to_string();
            match self.random.u32(..100) {
                0..50 => self.append(&key)?,
                50..55 => {
                    let value = token(self.number, self.written);
                    self.written += 1;
                    self.caller.put(&key, &value, false)?;
                }
                _ => self.caller.get(&key).map(drop)?,
            }
        }
        Ok(self.written)
    }

    /// A client goes on until the end of the load, and on a slow machine until it has made the
    /// minimum of writes.
    fn continues(&self) -> bool {
        !self.stop.is_set() || self.written < WRITES_MIN
    }

    fn append(&mut self, key: &str) -> Result<(), Failure> {
        let value = token(self.number, self.written);
        self.written += 1;
        self.caller.append(key, &value).map(drop)
    }
}
