//! Reads the keys of a backup.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Seek as _, SeekFrom};
use std::iter;

use wire::snapshot::Record;

use crate::input::lines::{Expiry, Pair};

/// Verifies the backup that begins at `start` in `file`, and returns its keys with `prefix`.
pub(super) fn pairs(
    mut file: File,
    start: SeekFrom,
    prefix: Vec<u8>,
    warnings: &mut Vec<String>,
) -> Result<impl Iterator<Item = io::Result<Pair>> + use<>, backup::Error> {
    file.seek(start)?;
    let backup::Summary { users, leases, cluster_time_ms, .. } =
        backup::read(&file, |_| true, |_| {})?;
    if users + leases > 0 {
        warnings.push(format!(
            "only keys are loaded; `kvnode restore` also brings back the {users} users and \
             {leases} leases of this backup"
        ));
    }
    file.seek(start)?;
    let mut reader = backup::Reader::new(file)?;
    let mut remaining = BTreeMap::new();
    let pieces = iter::from_fn(move || {
        let mut pairs = Vec::new();
        let read = reader.read_some(|record| {
            match record {
                Record::Lease(lease) => {
                    _ = remaining.insert(lease.id, lease.end_ms.saturating_sub(cluster_time_ms))
                }
                Record::Key(lease, saved) if saved.key.starts_with(&prefix) => {
                    let expiry = lease.map_or(Expiry::Never, |lease| {
                        Expiry::AfterMs(remaining.get(&lease).copied().unwrap_or(0))
                    });
                    let key = saved.key.to_vec();
                    pairs.push(Ok(Pair { key, value: saved.value.to_vec(), expiry }));
                }
                _ => {}
            }
            true
        });
        match read {
            Ok(end) => end.is_none().then_some(pairs),
            Err(error) => Some(vec![Err(io::Error::other(error))]),
        }
    });
    Ok(pieces.flatten())
}
