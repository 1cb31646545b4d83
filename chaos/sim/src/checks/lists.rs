//! Judges the first reply of a list of leases, of a list of locks, and of a backup.

use clerk::{KeyLease, LeaseStatus, LockClaim};
use wire::snapshot::{Record, decode_record};
use wire::{Query, Reply};

use crate::checks::ledger::Ledger;
use crate::clients::clerks::Call;
use crate::report::failure::must;

pub(crate) fn check(call: &Call, answer: &Reply, ledger: &Ledger) {
    let leases_at = |position| ledger.leases_at(position).cloned().unwrap_or_default();
    match (call.request.query(), answer) {
        // Remaining times follow the clock of the node, so they are left out.
        (Some(Query::Leases { after }), Reply::Leases { position, leases, last, .. }) => {
            let known = leases_at(*position).listed_after(*after);
            let found = leases.iter().map(|listed| LeaseStatus { remaining_ms: 0, ..*listed });
            compare(call, &Vec::from_iter(found), &known, *last);
        }
        (Some(Query::Locks { from, after }), Reply::Locks { position, claims, last, .. }) => {
            let mut known = leases_at(*position).claims();
            known.retain(|claim| (from, after) < (&claim.name, &claim.token));
            let found = claims.iter().map(|listed| LockClaim {
                lease: KeyLease { remaining_ms: 0, ..listed.lease },
                ..listed.clone()
            });
            compare(call, &Vec::from_iter(found), &known, *last);
        }
        (Some(Query::Backup { part: 0 }), Reply::Backup(part)) => {
            let mut rest = &part.records[..];
            let mut found = Vec::new();
            while let Some((record, len)) = decode_record(rest).expect("a backup has records") {
                if let Record::Key(lease, key) = record {
                    found.push((key.key, key.value, key.version, lease));
                }
                rest = &rest[len..];
            }
            let records = ledger.records_at(part.position);
            let known =
                records.values().map(|key| (&key.key[..], &key.value[..], key.version, key.lease));
            compare(call, &found, &Vec::from_iter(known), part.last);
        }
        _ => panic!("{answer:?} does not answer {call}"),
    }
}

fn compare<T: PartialEq + std::fmt::Debug>(call: &Call, found: &[T], known: &[T], is_last: bool) {
    let agrees = if is_last { found == known } else { known.starts_with(found) };
    must!(
        agrees,
        "a list must show the state at its position",
        "{call}: {found:?} instead of {known:?}"
    );
}
