//! K-A6 and M-K5: one partition with the old leader in the minority, step by step.

use std::time::{Duration, Instant};

use checker::{Answer, Call, Outcome};

use super::parameters::NEVER;
use super::stage::{Caller, Stage, Work, broken};
use crate::exit::Failure;

const KEY: &str = "1";
/// How long the minority is watched, as in the labs. The labs' limit of 3 s for the calls after the
/// partition is tested in virtual time: here it would depend on TCP's retransmissions and on the
/// load of the machine.
const SILENT: Duration = Duration::from_secs(1);
/// The timeout of calls that must not finish before the end of the partition.
const TIMEOUT: Duration = Duration::from_secs(60);

pub(crate) fn one_partition(conditional: bool, seed: u64) -> Result<String, Failure> {
    // M-K5 needs an unreliable network as well, K-A6 does not.
    let mut stage = Stage::new(5, conditional, NEVER, seed)?;
    stage.client(0).put(KEY, "13", conditional)?;

    let leader = stage.leader()?;
    let names = stage.names();
    let minority: Vec<String> = [leader.clone()]
        .into_iter()
        .chain(names.iter().filter(|name| **name != leader).take(1).cloned())
        .collect();
    let majority: Vec<String> = names.into_iter().filter(|name| !minority.contains(name)).collect();
    let cut = stage.inject(&format!("partition {}", minority.join(",")))?;
    // The clients of host c2 reach only the minority, those of c1 only the majority. One direction
    // is enough to stop TCP.
    let mut ways = vec![stage.inject(&format!("one-way c2 {}", majority.join(",")))?];
    ways.push(stage.inject(&format!("one-way c1 {}", minority.join(",")))?);

    // (a) The majority serves.
    stage.with_client(move |client| {
        client.put(KEY, "14", conditional)?;
        expect(client, "14")
    })?;

    // (b) The minority does not answer, and the majority still serves.
    let mut writer = stage.client_of(2, addresses(&stage, &minority), TIMEOUT);
    let mut reader = stage.client_of(3, addresses(&stage, &minority), TIMEOUT);
    let put_15: Work<Outcome> = stage.spawn("c2", move || {
        let ended = match conditional {
            // It expects the version that the key will have after the partition: one more put
            // follows.
            true => writer.put_at(KEY, Some((3, b"16".to_vec())), b"15".to_vec())?,
            false => writer.call(Call::Put { key: KEY.into(), value: b"15".to_vec() })?,
        };
        Ok(ended.outcome)
    })?;
    let get: Work<Outcome> =
        stage.spawn("c2", move || Ok(reader.call(Call::Get { key: KEY.into() })?.outcome))?;
    stage.pass(SILENT)?;
    if put_15.is_over() || get.is_over() {
        return Err(broken("a call to the minority was answered while it was cut off"));
    }
    stage.with_client(move |client| {
        expect(client, "14")?;
        client.put(KEY, "16", conditional)?;
        expect(client, "16")
    })?;
    if put_15.is_over() || get.is_over() {
        return Err(broken("a call to the minority was answered while it was cut off"));
    }

    // (c) After the partition both calls finish.
    for id in ways.into_iter().chain([cut]) {
        stage.heal(id)?;
    }
    let healed = Instant::now();
    let ended = stage.finish(vec![put_15, get])?;
    let took = healed.elapsed();
    if !matches!(ended[..], [Outcome::Ok(Answer::Done | Answer::Flag(true)), Outcome::Ok(_)]) {
        return Err(broken(format!("the put of 15 and the get ended with {ended:?}")));
    }
    expect(&mut stage.client(4), "15")?;
    stage.converge()?;
    let calls = stage.judge()?;
    Ok(format!(
        "{calls} calls; the minority's were answered {} ms after the partition",
        took.as_millis()
    ))
}

pub(super) fn addresses(stage: &Stage, names: &[String]) -> Vec<String> {
    stage
        .cluster
        .nodes()
        .iter()
        .filter(|node| names.contains(&node.name))
        .map(|node| node.client_addr.clone())
        .collect()
}

fn expect(client: &mut Caller, expected: &str) -> Result<(), Failure> {
    let found = client.get(KEY)?.map(|(_, value)| value);
    if found.as_deref() == Some(expected.as_bytes()) {
        Ok(())
    } else {
        Err(broken(format!("{found:?} was read instead of {expected}")))
    }
}
