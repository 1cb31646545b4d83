//! The workload `registry`: services own some keys as long as they live, and others watch them.
//! Every key expires with its service's lease, or with a lease of its own.

use std::time::{Duration, Instant};

use clerk::internal::{Answer, Request, adaptive_if_default};
use clerk::{Clerk, LeaseId, Listing, NewLease, Range};
use wire::{LeaseOp, Op, Query, WriteError, WriteOutcome, Written};

use super::Client;
use super::watcher::found;
use crate::run::clients::events::EventKind;
use crate::run::clients::perform::now_ns;

const PREFIX: &str = "service/";
/// The number of keys that each simulated service registers in the workload `registry`. Two are
/// attached to its lease, and the last has a lease of its own.
const KEYS: usize = 3;

impl Client {
    pub(super) fn watch_services(&mut self) -> Result<(), String> {
        self.watch(&self.below_prefix(PREFIX))
    }

    /// Registers one service after another, each under a lease.
    pub(super) fn serve(&mut self) -> Result<(), String> {
        while !self.is_over() {
            let clerk = self.clerk()?;
            while !self.is_over() && self.live(&clerk)?.is_some() {}
        }
        Ok(())
    }

    /// Plays one service, which registers its keys, renews its lease for some seconds, and then
    /// revokes it or lets it expire. Returns `None` if a write had no definite answer, so a new
    /// clerk is needed.
    fn live(&mut self, clerk: &Clerk) -> Result<Option<()>, String> {
        let ttl_ms = self.rng.u64(2_000..=4_000);
        let granted = self.write(
            clerk,
            Op::Lease(LeaseOp::Grant { ttl_ms }).into(),
            EventKind::Grant { ttl_ms },
        )?;
        let Some(lease) = granted.map(|written| LeaseId::granted_at(written.position)) else {
            return Ok(None);
        };
        for key in 0..KEYS {
            if self.put(clerk, key, lease)?.is_none() {
                return Ok(None);
            }
        }
        let end = Instant::now() + Duration::from_millis(self.rng.u64(500..6_000));
        while Instant::now() < end && !self.is_over() {
            let pause_ms = self.rng.u64(..ttl_ms / 4);
            let key = self.rng.usize(..KEYS);
            self.pause(pause_ms);
            let written = match self.rng.u32(..8) {
                0..3 => {
                    let keep = Op::Lease(LeaseOp::Keep { lease }).into();
                    self.write(clerk, keep, EventKind::Keep { lease: lease.0.get(), ttl_ms })?
                }
                3 => self.put(clerk, key, lease)?,
                _ => {
                    self.read(clerk)?;
                    continue;
                }
            };
            match written {
                None => return Ok(None),
                Some(Written {
                    outcome: WriteOutcome::Failed { error: WriteError::LeaseNotFound, .. },
                    ..
                }) => return Ok(Some(())),
                Some(_) => {}
            }
        }
        if self.rng.bool() {
            let revoke = Op::Lease(LeaseOp::Revoke { lease }).into();
            return Ok(self
                .write(clerk, revoke, EventKind::Revoke { lease: lease.0.get() })?
                .map(drop));
        }
        // The service dies. If the next one registers the same keys before this lease expires,
        // they must stay.
        let pause_ms = self.rng.u64(..2 * ttl_ms);
        self.pause(pause_ms);
        Ok(Some(()))
    }

    fn put(
        &mut self,
        clerk: &Clerk,
        key: usize,
        lease: LeaseId,
    ) -> Result<Option<Written>, String> {
        let has_own = key == KEYS - 1;
        // No value is written twice.
        let key = format!("{}{}/{key}", self.below_prefix(PREFIX), self.number);
        let value = format!("c{}t{}", self.number, now_ns(self.options.start));
        let ttl_ms = self.rng.u64(300..2_000);
        let (lease, what) = match has_own {
            true => (
                NewLease::Ttl { ttl_ms },
                EventKind::PutWithTtl { key: key.clone(), value: value.clone(), ttl_ms },
            ),
            false => (
                lease.into(),
                EventKind::Put { key: key.clone(), value: value.clone(), lease: lease.0.get() },
            ),
        };
        self.write(clerk, Op::put_leased(key.as_bytes(), value.as_bytes(), lease).into(), what)
    }

    /// Sends a write and reports it as the event `what`. Returns `None` if there was no definite
    /// reply.
    fn write(
        &mut self,
        clerk: &Clerk,
        request: Request,
        what: EventKind,
    ) -> Result<Option<Written>, String> {
        let call_ns = now_ns(self.options.start);
        let call = clerk.submit(request, adaptive_if_default(self.options.timeout));
        let written = match call.wait().and_then(Answer::decode::<Written>) {
            Ok(written) => Some(written),
            Err(error) => self.tolerate(&error).map(|()| None)?,
        };
        let is_refused = written
            .as_ref()
            .is_some_and(|written| written.outcome == WriteError::LeaseNotFound.into());
        let what = match what {
            EventKind::Keep { lease, .. }
            | EventKind::Put { lease, .. }
            | EventKind::Revoke { lease }
                if is_refused =>
            {
                EventKind::Refused { lease }
            }
            what => what,
        };
        self.tell(Some(call_ns), written.as_ref().map(|written| written.position.0), what)?;
        Ok(written)
    }

    /// Reads all keys, or one key of a random service, and reports the result.
    fn read(&mut self, clerk: &Clerk) -> Result<(), String> {
        let service = self.rng.usize(..self.options.clients);
        let is_stale = self.rng.u32(..4) == 0;
        let prefix = self.below_prefix(PREFIX);
        let key = (self.rng.u32(..4) > 0)
            .then(|| format!("{prefix}{service}/{}", self.rng.usize(..KEYS)));
        let request = match &key {
            None => Request::from(Range::prefix(&*prefix).with_stale(is_stale)),
            Some(key) => Request::Read(Query::get_many([key], is_stale)),
        };
        let call_ns = now_ns(self.options.start);
        let call = clerk.submit(request, adaptive_if_default(self.options.timeout));
        match call.wait().and_then(Answer::decode) {
            Ok(Listing { position, items: records }) => {
                let what = EventKind::Read { key, found: records.iter().map(found).collect() };
                self.tell((!is_stale).then_some(call_ns), Some(position.0), what)
            }
            Err(error) => self.tolerate(&error),
        }
    }
}
