//! The picture of a violation: a row per client, with the operations of the proof and their
//! neighbours. Only the order of calls and answers matters, so time is not to scale.

use std::collections::{BTreeMap, BTreeSet};

use checker::{Op, Outcome, Violation};
use serde_json::{Value, json};

use super::html::{Bar, lanes};
use super::records::Records;
use super::timeline::Timeline;

/// The number of nearby operations that the diagram of a linearizability violation shows as
/// context, besides those that prove it.
const NEIGHBOURS: usize = 8;
/// The horizontal space for the label of a violating operation in the diagram, as a multiple of the
/// usual distance between two events.
const TEXT_STEPS: f64 = 9.0;

pub(super) fn of(
    violation: &Violation,
    ops: &[Op],
    timeline: &Timeline,
    records: &Records,
) -> Value {
    let step = |((id, text), letter): ((&usize, &String), char)| {
        let op = &ops[*id];
        let at_ns = op.return_ns.unwrap_or(op.call_ns);
        let faults =
            records.faults.iter().filter(|fault| (fault.from_ns..=fault.to_ns).contains(&at_ns));
        json!({
            "letter": letter,
            "text": text,
            "is_wrong": *id == violation.culprit,
            "client": op.client.to_string(),
            "node": op.node.as_ref().map(ToString::to_string),
            "called": timeline.moment(op.call_ns, 4),
            "answered": op.return_ns.map(|ns| timeline.moment(ns, 4)),
            "faults": faults.map(ToString::to_string).collect::<Vec<_>>(),
            "left": timeline.bar(at_ns, at_ns).left,
        })
    };
    let steps: Vec<Value> =
        violation.ops.iter().zip(&violation.summaries).zip('A'..).map(step).collect();
    json!({
        "anomaly": violation.anomaly.to_string(),
        "meaning": violation.anomaly.meaning(),
        "wrong": steps.iter().find(|step| step["is_wrong"] == true),
        "steps": steps,
        "reasons": violation.sentences[violation.ops.len()..],
        "rows": rows(violation, ops),
    })
}

/// Returns the indexes of the operations to draw: those that prove the violation, and their nearest
/// neighbours in time, preferably on the same key.
fn shown(violation: &Violation, ops: &[Op]) -> BTreeSet<usize> {
    let mut shown = BTreeSet::from_iter(violation.ops.iter().copied());
    for centre in violation.ops.iter().map(|id| ops[*id].call_ns) {
        let mut nearest = BTreeSet::new();
        for (id, op) in ops.iter().enumerate() {
            let rank = (op.call.key() != violation.key.as_deref(), op.call_ns.abs_diff(centre), id);
            let is_full = nearest.len() >= NEIGHBOURS / violation.ops.len();
            if (!is_full || Some(&rank) < nearest.last()) && !shown.contains(&id) {
                nearest.insert(rank);
                if is_full {
                    nearest.pop_last();
                }
            }
        }
        shown.extend(nearest.into_iter().map(|(.., id)| id));
    }
    shown
}

/// The start or the end of an operation.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Edge {
    Call,
    Return,
}

fn rows(violation: &Violation, ops: &[Op]) -> Vec<Value> {
    let shown = shown(violation, ops);
    // At one instant calls come before answers: such operations overlap.
    let begin = |op: &Op| (op.call_ns, Edge::Call);
    let end = |op: &Op| {
        (op.return_ns.filter(|_| op.outcome != Outcome::Unknown).unwrap_or(u64::MAX), Edge::Return)
    };
    let mut places: BTreeMap<_, f64> =
        shown.iter().flat_map(|id| [(begin(&ops[*id]), 0.0), (end(&ops[*id]), 0.0)]).collect();
    let mut total = 0.0;
    for (moment, place) in &mut places {
        *place = total;
        total += match moment {
            _ if violation.ops.iter().any(|id| begin(&ops[*id]) == *moment) => TEXT_STEPS,
            (_, Edge::Call) => 1.5,
            (_, Edge::Return) => 0.4,
        };
    }
    let mut clients: BTreeMap<_, Vec<Bar>> = BTreeMap::new();
    for id in shown {
        let op = &ops[id];
        let title = ops[id].to_string();
        let proof = violation
            .ops
            .iter()
            .zip(&violation.summaries)
            .zip('A'..)
            .find(|((other, _), _)| **other == id);
        let left = 100.0 * places[&begin(op)] / total;
        let right = 100.0 * places[&end(op)] / total;
        let (label, class) = match proof {
            Some(((_, text), letter)) => (
                format!("{letter}: {text}"),
                if id == violation.culprit { "wrong" } else { "evidence" },
            ),
            None if op.outcome == Outcome::Unknown => (title.clone(), "open"),
            // A character takes about 0.7% of the width.
            None if right - left > 0.7 * title.len() as f64 => (title.clone(), ""),
            None => (title.split(' ').next().unwrap_or_default().to_owned(), ""),
        };
        clients.entry(&op.client).or_default().push(Bar {
            left,
            width: right - left,
            label,
            title,
            class,
            number: id,
        });
    }
    clients
        .into_iter()
        .map(|(client, bars)| json!({"client": client.to_string(), "lanes": lanes(bars)}))
        .collect()
}
