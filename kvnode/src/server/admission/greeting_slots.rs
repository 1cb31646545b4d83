//! Limits how many connections from one address may be without a greeting at the same time, so that
//! one address cannot take the places of all others.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

/// A handle that a connection holds until it has greeted or is closed. All connections from one
/// address share it, so its reference count says how many they are.
pub(crate) type GreetingSlot = Arc<()>;

#[derive(Default)]
pub(crate) struct GreetingSlots {
    addresses: BTreeMap<IpAddr, GreetingSlot>,
}

impl GreetingSlots {
    /// Takes a slot for a new connection. Returns `None` if `max` connections from this address
    /// have not greeted yet.
    pub(crate) fn take(&mut self, address: IpAddr, max: usize) -> Option<GreetingSlot> {
        let slot = self.addresses.entry(address).or_default();
        (Arc::strong_count(slot) <= max).then(|| Arc::clone(slot))
    }

    /// Forgets the addresses that hold no slot. Call it once a second.
    pub(crate) fn forget_unused(&mut self) {
        self.addresses.retain(|_, slot| Arc::strong_count(slot) > 1);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn greeting_slots_are_limited_per_address_and_freed_on_drop() {
        let mut slots = GreetingSlots::default();
        let [busy, other] = [1, 2].map(|last| IpAddr::from([127, 0, 0, last]));
        let held = [(); 2].map(|()| slots.take(busy, 2).unwrap());
        assert!(slots.take(busy, 2).is_none());
        assert!(slots.take(other, 2).is_some());
        slots.forget_unused();
        assert!(slots.take(busy, 2).is_none(), "still held");
        drop(held);
        assert!(slots.take(busy, 2).is_some());
        slots.forget_unused();
        assert!(slots.addresses.is_empty());
    }
}
