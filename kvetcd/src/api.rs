//! The handlers of etcd's gRPC methods, and the conversions that they share.

pub(crate) mod cluster; // members, status, alarms and health
pub(crate) mod counts; // how many keys a paged list has left
pub(crate) mod election; // locks and elections
pub(crate) mod lease; // leases
pub(crate) mod range; // reads, and compaction
pub(crate) mod snapshot; // backups
pub(crate) mod txn; // writes
pub(crate) mod watch; // streams of changes

use std::num::NonZeroU64;

use clerk::{KeyRecord, LeaseId, RangeRead};
use futures_util::{StreamExt as _, stream};

use crate::errors::{Error, Result};
use crate::gateway::RETRY_PAUSE;
use crate::limits::BACKLOG_REQUEST_BYTES;
use crate::messages::KeyValue;
use crate::shares::Share;
use crate::users::Caller;

/// The stream of requests or of responses of one gRPC call. An error is its last item.
pub(crate) type Messages<T> = stream::BoxStream<'static, Result<T>>;

/// Reads a gRPC stream's requests into a queue while earlier ones are served, and pauses when the
/// stream's memory quota is used up. A Go client that cannot send on a watch stream does not read
/// from it either.
fn read_ahead<Q: prost::Message + 'static>(
    caller: &Caller,
    mut requests: Messages<Q>,
) -> Messages<(Q, Share)> {
    let (backlog, mut received) = tokio::sync::mpsc::unbounded_channel();
    let connection = caller.memory.backlog.child(caller.peer.id);
    tokio::spawn(async move {
        let memory = connection.child(tokio::task::id());
        let read = async {
            while let Some(request) = requests.next().await {
                // Two reads at the cluster may have copies of its keys.
                let bytes = BACKLOG_REQUEST_BYTES + 3 * request.as_ref().map_or(0, Q::encoded_len);
                let _ = backlog.send(request.map(|request| (request, memory.charge(bytes))));
                while memory.available() == 0 && memory.held() > 0 {
                    tokio::time::sleep(RETRY_PAUSE).await;
                }
            }
        };
        tokio::select! {
            () = read => {}
            () = backlog.closed() => {}
        }
    });
    stream::poll_fn(move |context| received.poll_recv(context)).boxed()
}

/// Converts etcd's `key` and `range_end` to a range. An empty end means one key, and the byte 0
/// means no end.
fn keys_of(key: &[u8], range_end: &[u8]) -> Result<RangeRead> {
    let to = match range_end {
        _ if key.is_empty() => return Err(Error::EmptyKey),
        [] => return Ok(RangeRead::key(key)),
        [0] => None,
        end => Some(end.max(key).to_vec()),
    };
    Ok(RangeRead { from: key.to_vec(), to, ..RangeRead::default() })
}

pub(crate) fn contains(keys: &RangeRead, key: &[u8]) -> bool {
    *keys.from <= *key && keys.to.as_deref().is_none_or(|to| key < to)
}

/// Converts a lease id between etcd's form and the cluster's, in either direction. With the highest
/// bit flipped, every positive id is one that a client of the cluster may choose, and the order
/// stays. 0 is no lease on both sides.
fn flip(id: u64) -> u64 {
    if id << 1 == 0 { id } else { id ^ 1 << 63 }
}

pub(crate) fn native_lease(id: i64) -> Option<LeaseId> {
    NonZeroU64::new(flip(id.cast_unsigned())).map(LeaseId)
}

pub(crate) fn etcd_lease(lease: LeaseId) -> i64 {
    flip(lease.0.get()).cast_signed()
}

impl From<KeyRecord> for KeyValue {
    fn from(record: KeyRecord) -> KeyValue {
        KeyValue {
            key: record.key,
            create_revision: record.created.0.cast_signed(),
            mod_revision: record.modified.0.cast_signed(),
            version: record.writes.cast_signed(),
            value: record.value,
            lease: record.lease.map_or(0, etcd_lease),
        }
    }
}
