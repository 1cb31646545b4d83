//! The event queue, ordered by time; events of one instant stay in the order of insertion.

/// A priority queue of events, ordered by time. Events are large, so they stay in their slots, and
/// only small keys are sorted.
pub(crate) struct Queue<T> {
    /// The sort keys of the pending events, the earliest last. Most new events are due soon, so
    /// inserting one moves few others.
    due: Vec<Due>,
    events: Vec<Option<T>>,
    free: Vec<usize>,
    count: u64,
}

/// The sort key of an event: its time, sequence number and slot, packed into one number for fast
/// comparison.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Due(u128);

const NUMBER_BITS: u32 = 40;
const SLOT_BITS: u32 = 24;

impl Due {
    fn new(at_us: u64, number: u64, slot: usize) -> Due {
        let slot = slot as u64;
        assert!(
            number >> NUMBER_BITS == 0 && slot >> SLOT_BITS == 0,
            "more events than can be numbered"
        );
        Due(u128::from(at_us) << 64 | u128::from(number << SLOT_BITS | slot))
    }

    fn at_us(self) -> u64 {
        u64::try_from(self.0 >> 64).expect("the upper half")
    }

    fn number(self) -> u64 {
        self.low() >> SLOT_BITS
    }

    fn slot(self) -> usize {
        usize::try_from(self.low() & ((1 << SLOT_BITS) - 1)).expect("it was one")
    }

    fn low(self) -> u64 {
        u64::try_from(self.0 & u128::from(u64::MAX)).expect("the lower half")
    }
}

impl<T> Queue<T> {
    pub(crate) fn new() -> Queue<T> {
        Queue { due: Vec::new(), events: Vec::new(), free: Vec::new(), count: 0 }
    }

    pub(crate) fn push(&mut self, at_us: u64, event: T) {
        self.count += 1;
        let slot = self.free.pop().unwrap_or_else(|| {
            self.events.push(None);
            self.events.len() - 1
        });
        self.events[slot] = Some(event);
        let due = Due::new(at_us, self.count, slot);
        let behind = self.due.partition_point(|other| due < *other);
        self.due.insert(behind, due);
    }

    /// Moves those `chosen` events that are due after `at_us` to that time. They stay in the order
    /// of insertion.
    pub(crate) fn hasten(&mut self, at_us: u64, chosen: impl Fn(&T) -> bool) {
        for due in &mut self.due {
            if at_us < due.at_us() && self.events[due.slot()].as_ref().is_some_and(&chosen) {
                *due = Due::new(at_us, due.number(), due.slot());
            }
        }
        self.due.sort_unstable_by(|a, b| b.cmp(a));
    }

    /// Returns the time of the next event.
    pub(crate) fn next_us(&self) -> Option<u64> {
        self.due.last().map(|due| due.at_us())
    }

    /// Removes the next event, and returns its sequence number and the event.
    pub(crate) fn pop(&mut self) -> Option<(u64, T)> {
        let due = self.due.pop()?;
        self.free.push(due.slot());
        self.events[due.slot()].take().map(|event| (due.number(), event))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn events_are_ordered_by_time_and_then_by_insertion() {
        let mut queue = Queue::new();
        for (at_us, event) in [(5, 'c'), (3, 'a'), (5, 'd'), (3, 'b')] {
            queue.push(at_us, event);
        }
        assert_eq!((queue.next_us(), queue.pop()), (Some(3), Some((2, 'a'))));
        queue.push(4, 'x');
        let rest: Vec<char> = std::iter::from_fn(|| queue.pop()).map(|(_, event)| event).collect();
        assert_eq!(rest, ['b', 'x', 'c', 'd']);
        assert_eq!(
            (queue.next_us(), queue.events.len()),
            (None, 4),
            "the first one's place was used again"
        );
    }

    #[test]
    fn events_rescheduled_to_an_earlier_time_keep_their_order_and_overtake_other_events() {
        let mut queue = Queue::new();
        for (at_us, event) in [(9, 'B'), (2, 'A'), (9, 'C'), (5, 'x'), (20, 'D')] {
            queue.push(at_us, event);
        }
        queue.hasten(4, char::is_ascii_uppercase);
        let all: Vec<char> = std::iter::from_fn(|| queue.pop()).map(|(_, event)| event).collect();
        assert_eq!(all, ['A', 'B', 'C', 'D', 'x']);
    }
}
