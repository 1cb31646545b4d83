//! Cases with one client: the speed of writes, and snapshots. Those of M-K use conditional puts.
//! The checker judges what the reads return.

use super::parameters::{MaxLog, SHORT};
use super::stage::{Stage, broken};
use crate::exit::Failure;

/// The labs' limit for the snapshot of one short key, and room for what turning off the history
/// adds: the setting, and the session that has made it.
const SNAPSHOT_BYTES_MAX: u64 = 500 + 108;

/// A thousand writes, one after the other. The labs' time limit is tested in virtual time.
pub(crate) fn sequence(conditional: bool, max_log: MaxLog, seed: u64) -> Result<String, Failure> {
    let mut stage = Stage::new(3, false, max_log, seed)?;
    stage.with_client(move |client| {
        for value in (0..1000).map(|count| format!("x 0 {count} y")) {
            if conditional {
                client.put("x", &value, true)?;
            } else {
                client.append("x", &value)?;
            }
        }
        client.get("x")
    })?;
    conclude(&mut stage)
}

/// Two of three nodes serve, then one of them and the third, which needs a snapshot.
pub(crate) fn rejoin(conditional: bool, seed: u64) -> Result<String, Failure> {
    let mut stage = Stage::new(3, false, SHORT, seed)?;
    let put_and_read_all = |stage: &mut Stage, keys: std::ops::Range<u32>| {
        stage.with_client(move |client| {
            keys.clone().try_for_each(|key| client.put(&key.to_string(), "v", conditional))?;
            (0..keys.end).try_for_each(|key| client.get(&key.to_string()).map(drop))
        })
    };
    put_and_read_all(&mut stage, 0..1)?;
    for (node, keys) in [("n3", 1..52), ("n2", 52..54)] {
        let cut = stage.inject(&format!("partition {node}"))?;
        // Its connections time out first. Otherwise TCP would deliver the entries later.
        stage.pass(std::time::Duration::from_secs(1))?;
        put_and_read_all(&mut stage, keys)?;
        stage.heal(cut)?;
    }
    put_and_read_all(&mut stage, 54..55)?;
    let summary = conclude(&mut stage)?;
    if !stage.cluster.nodes()[2].log_end(usize::MAX).contains("caught up") {
        return Err(broken("n3 has not received a snapshot"));
    }
    Ok(summary)
}

/// Many writes of one key leave a small snapshot.
pub(crate) fn snapshot_size(conditional: bool, seed: u64) -> Result<String, Failure> {
    let mut stage = Stage::new(3, false, SHORT, seed)?;
    stage.with_client(move |client| {
        ["0", "1"].repeat(200).into_iter().try_for_each(|value| {
            client.put("x", value, conditional)?;
            client.get("x").map(drop)
        })
    })?;
    let summary = conclude(&mut stage)?;
    match stage.largest_snapshot {
        1..=SNAPSHOT_BYTES_MAX => Ok(summary),
        bytes => Err(broken(format!("a snapshot of {bytes} bytes, not 1 to {SNAPSHOT_BYTES_MAX}"))),
    }
}

fn conclude(stage: &mut Stage) -> Result<String, Failure> {
    stage.converge()?;
    let (calls, log, snapshot) = (stage.judge()?, stage.longest_log(), stage.largest_snapshot);
    Ok(format!("{calls} calls, longest log {log} bytes, largest snapshot {snapshot} bytes"))
}
