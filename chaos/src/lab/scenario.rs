//! Makes a scenario file of the words that describe a case in the table, such as
//! `workload='append' clients=5 unreliable restarts`. A word with `=` is a setting of the file, and
//! the others stand for faults.

use std::collections::BTreeMap;

use super::cases::Case;

/// The default settings of a lab scenario. The timeout is long because the labs let a request retry
/// for as long as a whole case may take.
const DEFAULTS: &str = "nodes=5 rate=1000 timeout='120s' faults=[]";
/// The settings for cases with snapshots. As in the MIT labs, a snapshot is due at 1000 bytes of
/// log (`maxraftstate`), and the log may grow to eight times that size. The history of keys is
/// turned off, because it would be most of each snapshot.
const SNAPSHOTS: &str =
    "node_args=['--max-log-bytes','1000'] max_bytes.log=8000 max_bytes.history=0";
const NO_SNAPSHOTS: &str = "node_args=['--max-log-bytes','-1'] max_bytes.snapshot=0";
/// The fault-free time before and after the faults of a round.
const QUIET_MS: u64 = 1_500;
const ROUND_MS_MIN: u64 = 5_000;

/// Returns the text of a case's scenario file, with one round of faults if `is_short`, and usually
/// three otherwise.
pub(super) fn file(case: &Case, is_short: bool) -> String {
    let words: Vec<&str> = case.scenario.unwrap_or_default().split(' ').collect();
    let has = |word| words.contains(&word);
    let log = if has("snapshots") { SNAPSHOTS } else { NO_SNAPSHOTS };
    let mut settings = BTreeMap::new();
    for word in DEFAULTS.split(' ').chain(log.split(' ')).chain(words.iter().copied()) {
        settings.extend(word.split_once('='));
    }
    if has("clients=1") {
        settings.insert("sequential", "true");
    }

    let mut steps = Vec::new();
    let mut now_ms = 0;
    for _ in 0..if is_short || has("once") { 1 } else { 3 } {
        let began_ms = now_ms;
        for word in words.iter().filter(|word| !word.contains('=')) {
            let (faults, for_ms) = faults(word, settings["nodes"]);
            now_ms += if faults.is_empty() { 0 } else { QUIET_MS };
            for fault in faults {
                steps.push((now_ms, for_ms, *fault));
                now_ms += for_ms;
            }
        }
        now_ms = (now_ms + QUIET_MS).max(began_ms + ROUND_MS_MIN);
    }
    if has("unreliable") {
        // The labs' figures for messages, applied to packets.
        steps.extend(["jitter 26ms all", "loss 10% all"].map(|fault| (0, now_ms, fault)));
    }

    let Case { id, name, about, .. } = case;
    let mut text = format!("name = '{id} {name}'\nabout = {about:?}\ntime = '{now_ms}ms'\n");
    text.extend(settings.iter().map(|(name, value)| format!("{name} = {value}\n")));
    text.extend(steps.iter().map(|(at_ms, for_ms, fault)| {
        format!("\n[[fault]]\nat = '{at_ms}ms'\nfor = '{for_ms}ms'\ninject = '{fault}'\n")
    }));
    text
}

/// Translates a keyword of `tests/lab-cases.tsv`, such as `partitions`, into the sequence of faults
/// for one round of the test, and the duration of each in milliseconds.
fn faults(word: &str, nodes: &str) -> (&'static [&'static str], u64) {
    const HALVES: &str = "partition halves";
    match (word, nodes) {
        ("partitions", _) => (&[HALVES, "partition one", HALVES, HALVES, "partition one"], 1_100),
        // The clients of host c2 reach only the minority. Every node has its turn there, so a
        // leader has one, too.
        ("minorities", "3") => (&["partition n1,c2", "partition n2,c2", "partition n3,c2"], 2_500),
        ("minorities", "5") => {
            (&["partition n1,n2,c2", "partition n3,n4,c2", "partition n1,n5,c2"], 2_500)
        }
        // n3 misses more than the log holds, and is then needed for a majority.
        ("laggard", _) => (&["partition n3", "partition n2"], 3_000),
        ("leader", _) => (&["partition leader"], 3_000),
        ("restarts", _) => (&["kill all"], 1_000),
        // Longer than the timeout of these cases, so that pending requests must end.
        ("shutdown", _) => (&["kill all"], 3_000),
        ("once" | "snapshots" | "unreliable", _) => (&[], 0),
        _ => unreachable!("tests/lab-cases.tsv: no word {word} for {nodes} nodes"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::lab::cases;
    use crate::run::RunArgs;
    use crate::run::plan::scenario::Scenario;

    #[test]
    fn every_lab_scenario_is_valid_and_round_trips_through_a_replay_file() {
        let path = tempfile::NamedTempFile::new().expect("a file").into_temp_path();
        let args = RunArgs { scenario: Some(path.to_path_buf()), ..RunArgs::default() };
        let read = |text: String| {
            std::fs::write(&path, &text).expect("a file");
            Scenario::new(&args, None, None).expect(&text)
        };
        for case in cases::all().iter().filter(|case| case.scenario.is_some()) {
            for is_short in [false, true] {
                let scenario = read(file(case, is_short));
                let again = read(scenario.to_file(&scenario.fault));
                assert_eq!(format!("{again:?}"), format!("{scenario:?}"));
                let has = |kind| scenario.fault.iter().any(|step| step.fault.kind() == kind);
                for (word, kind) in
                    [("Unreliable", "loss"), ("Partition", "partition"), ("Persist", "kill")]
                {
                    assert!(has(kind) || !case.name.contains(word), "{case}");
                }
            }
        }
    }
}
