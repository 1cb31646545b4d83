//! How much of the past a user may read: no value that was replaced or deleted before the user got
//! a role for its key. To the user, the history of such keys begins at the start of its role.

use raft::Index;
use wire::snapshot::Dated;
use wire::{
    At, DecodedOp, EventsPage, EventsRead, KeyRecord, Step, User, WriteError, WriteOutcome,
};

use super::State;
use super::history::Gone;
use super::keyspace::Keyspace;
use super::keyspace::past::Allowance;
use super::map::key::KeyRange;

/// The first log position at which a client may see some keys. The default hides nothing.
#[derive(Clone, Copy, Default, Debug)]
pub(crate) struct VisibleFrom(Index);

impl VisibleFrom {
    /// Fails unless the client may see the keys of `range` as they were at `position`. An earlier
    /// position than the first is fine if the keys were the same then.
    pub(crate) fn check(
        self,
        keyspace: &Keyspace,
        range: KeyRange<'_>,
        position: Index,
    ) -> Result<(), Gone> {
        let VisibleFrom(first) = self;
        let position = keyspace.meant_by(position);
        if first <= position || keyspace.is_unchanged_between(range, position, first) {
            Ok(())
        } else {
            Err(Gone(first.max(keyspace.oldest_readable(range))))
        }
    }

    /// Returns a page of the changes that the client may see, like `Keyspace::events`.
    ///
    /// The first position was the cluster's revision at the time of the grant, and clients may
    /// watch from that revision on. So its own changes can be read, but not what they replaced,
    /// or who has made them.
    pub(crate) fn events(
        self,
        keyspace: &Keyspace,
        read: &EventsRead,
        user: Option<&str>,
        now: Dated,
        allowance: &mut Allowance,
    ) -> Result<EventsPage, Gone> {
        let VisibleFrom(first) = self;
        let range = KeyRange::of_events(read);
        let page = match read.since {
            Some(since) if first <= since => keyspace.events(read, user, now, allowance),
            Some(since) => VisibleFrom(first.prev()).check(keyspace, range, since).and_then(|()| {
                // Even the place at which a page ends would tell who has made a hidden change.
                let later =
                    user.map(|_| EventsRead { since: Some(first), cursor: None, ..read.clone() });
                keyspace.events(later.as_ref().unwrap_or(read), user, now, allowance)
            }),
            None => {
                let since = Some(first.max(keyspace.oldest(range)));
                keyspace.events(&EventsRead { since, ..read.clone() }, user, now, allowance)
            }
        };
        let mut page = page.map_err(|Gone(oldest)| Gone(oldest.max(first)))?;
        page.oldest = page.oldest.max(first);
        for event in page.events.iter_mut().take_while(|event| event.position <= first) {
            // The event of a delete has its key only here.
            let deleted = event.previous.take().filter(|_| event.record.is_none());
            event.previous = deleted.map(|KeyRecord { key, version, .. }| KeyRecord {
                key,
                version,
                ..KeyRecord::default()
            });
            event.user = None;
        }
        Ok(page)
    }
}

impl State {
    /// Returns from where on `user` may see the keys of `range`, for which it has a role.
    pub(crate) fn visible_from(&self, user: &User, range: KeyRange<'_>) -> VisibleFrom {
        VisibleFrom(self.users.role_start(user, range))
    }

    /// Returns the outcome of a transaction if it would read a past that is hidden from the user
    /// `name`.
    pub(super) fn refuse_hidden_read(
        &self,
        name: &str,
        op: &DecodedOp<'_>,
    ) -> Option<WriteOutcome> {
        // If nodes keep different changes, every read of the past fails anyway.
        let txn = op.txn().filter(|_| self.keyspace.history.is_replicated())?;
        let user = self.users.get(name)?;
        let hidden = |step: &Step<'_>| {
            let Step::Read(read) = step else { return None };
            let At::Position(position) = read.at else { return None };
            let range = KeyRange::of(read);
            self.visible_from(user, range).check(&self.keyspace, range, Index(position)).err()
        };
        // Most transactions have no such step, and their compares need not be evaluated twice.
        txn.all_steps().find_map(hidden)?;
        (0..).zip(self.keyspace.chosen_steps(txn)).find_map(|(number, step)| {
            let Gone(oldest) = hidden(step)?;
            let error = WriteError::PositionGone { oldest };
            Some(WriteOutcome::Failed { step: Some(number), error })
        })
    }
}
