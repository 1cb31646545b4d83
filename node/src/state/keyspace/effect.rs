//! Computes what a write does to its key. Single writes and transactions share this code.

use std::borrow::Cow;

use wire::{LeaseId, Write, WriteError};

use crate::state::map::slot::Slot;

/// The change that a write makes to its key. `kept_lease` is the key's present lease, if it stays.
/// Otherwise the key gets the lease that the write names, if any.
pub(super) enum Effect<'a> {
    Put {
        value: Cow<'a, [u8]>,
        kept_lease: Option<LeaseId>,
    },
    /// Stores a number as decimal text. The reply has the number, too.
    PutNumber {
        number: i64,
        kept_lease: Option<LeaseId>,
    },
    Append {
        added: &'a [u8],
        old_len: usize,
        kept_lease: Option<LeaseId>,
    },
    /// Writes the key again with its current value. Only the value's length is given here, which
    /// suffices to check a transaction before it runs.
    Rewrite {
        old_len: usize,
        kept_lease: Option<LeaseId>,
    },
    Delete,
}

/// Returns the effect of `write` on a key whose record is `old`, or why the write is impossible.
/// `old` is `None` if the key does not exist, or if the write lacks `Traits::reads_old`. The caller
/// checks the length of the new value, and the lease that the write names.
#[inline]
pub(super) fn effect<'a>(
    write: &Write<'a>,
    old: Option<Slot<&[u8]>>,
) -> Result<Effect<'a>, WriteError> {
    let (old_len, kept_lease) = old.map_or((0, None), |old| (old.value.len(), old.lease));
    Ok(match *write {
        Write::Put { value, .. } => Effect::Put { value: value.into(), kept_lease: None },
        Write::Append { value } => Effect::Append { added: value, old_len, kept_lease },
        Write::Delete => Effect::Delete,
        Write::Incr { amount } | Write::IncrWithTtl { amount, .. } => {
            let number = old.map_or(Ok(0), |old| number_in(old.value))?;
            let number = number.checked_add(amount).ok_or(WriteError::Overflow)?;
            Effect::PutNumber { number, kept_lease }
        }
        Write::Update { .. } | Write::Expire { .. } if old.is_none() => {
            return Err(WriteError::KeyNotFound);
        }
        Write::Expire { .. } => Effect::Rewrite { old_len, kept_lease: None },
        Write::Update { value, lease } => {
            let kept_lease = kept_lease.filter(|_| lease.is_none());
            match value {
                Some(value) => Effect::Put { value: value.into(), kept_lease },
                None => Effect::Rewrite { old_len, kept_lease },
            }
        }
    })
}

fn number_in(value: &[u8]) -> Result<i64, WriteError> {
    str::from_utf8(value).ok().and_then(|text| text.parse().ok()).ok_or(WriteError::NotANumber)
}

impl Effect<'_> {
    #[inline]
    pub(super) fn kept_lease(&self) -> Option<LeaseId> {
        match *self {
            Effect::Put { kept_lease, .. }
            | Effect::PutNumber { kept_lease, .. }
            | Effect::Append { kept_lease, .. }
            | Effect::Rewrite { kept_lease, .. } => kept_lease,
            Effect::Delete => None,
        }
    }

    /// The length of the key's value afterwards.
    #[inline]
    pub(super) fn value_len(&self) -> usize {
        match self {
            Effect::Put { value, .. } => value.len(),
            Effect::PutNumber { number, .. } => number.to_string().len(),
            Effect::Append { added, old_len, .. } => old_len + added.len(),
            Effect::Rewrite { old_len, .. } => *old_len,
            Effect::Delete => 0,
        }
    }
}
