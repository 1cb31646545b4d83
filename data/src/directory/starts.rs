//! The list of this node's recent process starts, which the file `promised` keeps. Its peers know
//! the last one that was committed: a directory that lacks it is an older copy, and has forgotten
//! promises.

use raft::{Incarnation, Start};

use crate::limits::STARTS_MAX;

/// Adds the current start of the process to the list of starts that a data directory remembers,
/// unless the list is full. It first drops the starts before `committed`, the newest one that the
/// committed log names.
pub(crate) fn add(starts: &mut Vec<Start>, committed: Option<Start>, incarnation: Incarnation) {
    if let Some(committed) = committed
        && let Some(at) = starts.iter().position(|start| *start == committed)
    {
        starts.drain(..at);
    }
    if starts.len() == STARTS_MAX {
        return;
    }
    let last = starts.last().copied().max(committed);
    starts.push(Start { number: last.map_or(1, |last| last.number + 1), incarnation });
}

#[cfg(test)]
mod tests {
    use super::*;

    fn start(number: u32, incarnation: u64) -> Start {
        Start { number, incarnation: Incarnation(incarnation) }
    }

    #[test]
    fn recording_a_process_start_drops_the_starts_before_the_last_committed_one() {
        let mut starts = Vec::new();
        for number in 1..=4 {
            add(&mut starts, None, Incarnation(10 * number));
        }
        assert_eq!(starts, [start(1, 10), start(2, 20), start(3, 30), start(4, 40)]);
        add(&mut starts, Some(start(3, 30)), Incarnation(50));
        assert_eq!(starts, [start(3, 30), start(4, 40), start(5, 50)]);
    }

    #[test]
    fn the_list_of_recorded_process_starts_stops_growing_at_its_limit() {
        let mut starts = vec![start(1, 1)];
        for _ in 2..=100 {
            add(&mut starts, Some(start(1, 1)), Incarnation(7));
        }
        assert_eq!(
            (starts.len(), starts[0], starts[STARTS_MAX - 1].number as usize),
            (STARTS_MAX, start(1, 1), STARTS_MAX)
        );
    }
}
