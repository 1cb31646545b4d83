//! A client that writes as Kubernetes does: every transaction compares the revisions of its keys,
//! and reads them if one has changed.

use std::collections::BTreeMap;

use anyhow::Result;

use super::Client;
use super::informer::{CONFIG, EVENTS, NODES, PODS};
use crate::run::checks::watches::Record;
use crate::run::clients::etcd::{
    Compare, Connection, Event, KeyValue, Lease, Put, Range, RequestOp, Txn, TxnResponse,
};

/// The number of keys that a simulated Kubernetes controller uses under one prefix. During a burst
/// of writes, each transaction has this many keys.
const OBJECTS: usize = 16;
/// The seconds between two bursts of writes. In a burst, each simulated Kubernetes controller sends
/// `BURST_WRITES` transactions without a pause.
const BURST_EVERY_S: u64 = 4;
const BURST_WRITES: usize = 10;
/// The TTL of the controllers' leases in seconds, which is the shortest that etcd grants.
const LEASE_S: i64 = 2;

#[derive(Default)]
struct Controller {
    /// The keys as the controller last saw them.
    seen: BTreeMap<String, KeyValue>,
    /// The number of the last burst of writes that the controller has made.
    burst: u64,
    /// The etcd revision up to which this client will next compact the history, once it has chosen
    /// one.
    mark: Option<i64>,
}

impl Client {
    /// Acts as a Kubernetes controller until the run is over, and reconnects after each error.
    pub(super) fn control(&mut self) {
        let mut controller = Controller::default();
        let mut connection = None;
        self.options.judge().writers += 1;
        while self.wait_until_due() {
            connection = connection.or_else(|| self.connect().ok());
            if let Some(etcd) = &mut connection
                && self.act(&mut controller, etcd).is_err()
            {
                connection = None;
            }
        }
        self.options.judge().writers -= 1;
    }

    fn act(&mut self, own: &mut Controller, etcd: &mut Connection) -> Result<()> {
        let keys = |prefix: &str, first: usize, count: usize| {
            Vec::from_iter((first..first + count).map(|n| format!("{prefix}{}", n % OBJECTS)))
        };
        let burst = self.options.start.elapsed().as_secs() / BURST_EVERY_S;
        if std::mem::replace(&mut own.burst, burst) < burst {
            let keys = keys(&format!("{NODES}{}-", self.number), 0, OBJECTS);
            return (0..BURST_WRITES).try_for_each(|_| self.update(own, etcd, &keys, 0));
        }
        let first = self.rng.usize(..OBJECTS);
        // Requests for leases and compactions need only field 1, in which prost sends a bare i64.
        match self.rng.u32(..100) {
            0 => self.update(own, etcd, &keys(CONFIG, 0, 1), 0)?,
            1..5 => {
                let Lease { id } = etcd.call("Lease/LeaseGrant", &LEASE_S)?;
                self.update(own, etcd, &keys(&format!("{EVENTS}{}-", self.number), first, 2), id)?;
                if self.rng.bool() {
                    etcd.call::<()>("Lease/LeaseRevoke", &id)?;
                }
            }
            5..7 => self.compact(own, etcd)?,
            7..30 => self.update(own, etcd, &keys(PODS, first, 3), 0)?,
            _ => self.update(own, etcd, &keys(PODS, first, 1), 0)?,
        }
        Ok(())
    }

    /// Compacts etcd's history as Kubernetes does: writes a key, and compacts at that revision the
    /// next time. It is put off until the checker's reference watch of all keys has passed that
    /// revision.
    fn compact(&mut self, own: &mut Controller, etcd: &mut Connection) -> Result<()> {
        let witnessed = self.options.judge().witnessed();
        if let Some(revision) = own.mark.take_if(|mark| *mark <= witnessed) {
            self.report(etcd, Record::Compacting(revision));
            etcd.call::<()>("KV/Compact", &revision)?;
        }
        if own.mark.is_none() {
            let put = Some(Put { key: "compact_rev_key".into(), ..Put::default() });
            let txn =
                Txn { success: vec![RequestOp { put, ..Default::default() }], ..Txn::default() };
            own.mark = Some(etcd.call::<TxnResponse>("KV/Txn", &txn)?.header.revision);
        }
        Ok(())
    }

    /// Puts or deletes each key in one transaction, and tries once more after a conflict.
    fn update(
        &mut self,
        own: &mut Controller,
        etcd: &mut Connection,
        keys: &[String],
        lease: i64,
    ) -> Result<()> {
        for _ in 0..2 {
            let txn = self.transaction(own, keys, lease);
            let response: TxnResponse = etcd.call("KV/Txn", &txn)?;
            let old = Vec::from_iter(keys.iter().map(|key| own.seen.remove(key)));
            if response.succeeded {
                let writes = keys.iter().zip(txn.success).zip(old);
                let events: Vec<Event> = writes
                    .map(|((key, op), old)| Event::of(key, op.put, old, response.header.revision))
                    .collect();
                let puts = events.iter().filter(|event| !event.is_delete);
                own.seen.extend(puts.map(|event| (event.kv.key.clone(), event.kv.clone())));
                self.report(etcd, Record::Wrote(events));
                break;
            }
            let found = response.responses.into_iter().flat_map(|op| op.range.kvs);
            own.seen.extend(found.map(|kv| (kv.key.clone(), kv)));
        }
        Ok(())
    }

    fn transaction(&mut self, own: &Controller, keys: &[String], lease: i64) -> Txn {
        let mut txn = Txn::default();
        for key in keys {
            let mod_revision = own.seen.get(key).map_or(0, |old| old.mod_revision);
            let range = Some(Range { key: key.clone(), ..Range::default() });
            let mut write = RequestOp::default();
            if mod_revision > 0 && lease == 0 && self.rng.u32(..5) == 0 {
                write.delete = range.clone();
            } else {
                let value = format!("c{}-{:x}", self.number, self.rng.u32(..));
                write.put = Some(Put { key: key.clone(), value, lease });
            }
            txn.compare.push(Compare { target: Compare::MOD, key: key.clone(), mod_revision });
            txn.success.push(write);
            txn.failure.push(RequestOp { range, ..RequestOp::default() });
        }
        txn
    }
}
