//! M-L: a lock made only of conditional puts: a key that names the holder of the lock, if there is
//! one.

use std::time::Duration;

use checker::{Answer, Outcome};

use super::parameters::NEVER;
use super::stage::{Caller, Stage, Stop, broken};
use crate::exit::Failure;

const LOCK: &str = "lock";
/// The key that the lock protects: empty unless a client holds the lock.
const GUARD: &str = "guard";
const HOLD: Duration = Duration::from_millis(10);

pub(crate) fn lock(
    clients: usize,
    unreliable: bool,
    load: Duration,
    seed: u64,
) -> Result<String, Failure> {
    let mut stage = Stage::new(3, unreliable, NEVER, seed)?;
    let stop = Stop::default();
    let mut works = Vec::new();
    for number in 0..clients {
        let (caller, stop) = (stage.client(number), stop.clone());
        works.push(stage.spawn(["c1", "c2"][number % 2], move || {
            Holder { caller, number, writes: 0, entries: 0 }.work(&stop)
        })?);
    }
    stage.pass(load)?;
    stop.now();
    let entries: u64 = stage.finish(works)?.into_iter().sum();
    let mut independent = stage.client(clients);
    for key in [LOCK, GUARD] {
        let version = independent.get(key)?.map_or(0, |(version, _)| version);
        if version != 2 * entries {
            return Err(broken(format!(
                "{key} was written {version} times while the lock was taken {entries} times"
            )));
        }
    }
    stage.converge()?;
    let calls = stage.judge()?;
    Ok(format!("the lock was taken {entries} times by {clients} clients, {calls} calls"))
}

struct Holder {
    caller: Caller,
    number: usize,
    writes: u64,
    entries: u64,
}

impl Holder {
    fn work(mut self, stop: &Stop) -> Result<u64, Failure> {
        while self.take(stop)? {
            self.write(GUARD, "", true)?;
            // sleeps because holding the lock for a while is what the case asks for
            std::thread::sleep(HOLD);
            self.write(GUARD, "inside", false)?;
            self.write(LOCK, "held", false)?;
            self.entries += 1;
        }
        Ok(self.entries)
    }

    /// Clients go on until the end of the load; one of them goes on until it has held the lock,
    /// even on a slow machine.
    fn continues(&self, stop: &Stop) -> bool {
        !stop.is_set() || (self.number == 0 && self.entries == 0)
    }

    /// Tries to take the lock until the end of the load; returns whether it was taken.
    fn take(&mut self, stop: &Stop) -> Result<bool, Failure> {
        while self.continues(stop) {
            let seen = self.caller.get(LOCK)?;
            let is_free = seen.as_ref().is_none_or(|(_, value)| value.starts_with(b"free"));
            if is_free {
                let mine = self.value("held");
                match self.caller.put_at(LOCK, seen, mine)?.outcome {
                    Outcome::Ok(Answer::Flag(true)) => return Ok(true),
                    Outcome::Ok(Answer::Flag(false)) => {}
                    other => return Err(broken(format!("taking the lock ended with {other:?}"))),
                }
            }
        }
        Ok(false)
    }

    /// Every value is unique, so that the history shows which client wrote it: `free 3 17`,
    /// `held 3 18`.
    fn value(&mut self, state: &str) -> Vec<u8> {
        self.writes += 1;
        format!("{state} {} {}", self.number, self.writes).into_bytes()
    }

    /// Changes a key that no other client may change at this moment; it must have the expected
    /// value.
    fn write(&mut self, key: &str, expected: &str, enter: bool) -> Result<(), Failure> {
        let seen = self.caller.get(key)?;
        let text = seen
            .as_ref()
            .map(|(_, value)| String::from_utf8_lossy(value).into_owned())
            .unwrap_or_default();
        let is_mine = |state: &str| text.starts_with(&format!("{state} {} ", self.number));
        let fits =
            if enter { text.is_empty() || text.starts_with("free") } else { is_mine(expected) };
        if !fits {
            return Err(broken(format!(
                "client {} holds the lock, and {key} is {text:?}",
                self.number
            )));
        }
        let value = self.value(if enter { "inside" } else { "free" });
        match self.caller.put_at(key, seen, value)?.outcome {
            Outcome::Ok(Answer::Flag(true)) => Ok(()),
            other => Err(broken(format!(
                "client {} holds the lock, but another client changed {key}: {other:?}",
                self.number
            ))),
        }
    }
}
