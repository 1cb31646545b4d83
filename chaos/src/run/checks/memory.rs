//! Assigns log positions to reads that were served from a client's cache.
//!
//! Such a read has the position at which the memory was filled, perhaps long before. No write of
//! these keys takes effect while a client reads them from memory, so they must still be the same at
//! the latest position that any client knew when the read began. There the checker compares them.

use checker::Op;

/// The placeholder that is recorded as the answering node of a read that was served from a client's
/// cache.
pub(crate) const MEMORY: &str = "memory";

/// Returns whether the operation was served from a client's cache.
pub(crate) fn is_from_memory(op: &Op) -> bool {
    op.node == Some(MEMORY.into())
}

/// Raises the log position of each read from a client's cache to the highest one that any client
/// had seen when the read began, so that the checker notices stale values. Returns the number of
/// such reads.
pub(crate) fn place(ops: &mut [Op]) -> usize {
    let mut known: Vec<(u64, u64)> =
        ops.iter().filter_map(|op| Some((op.return_ns?, op.position?))).collect();
    known.sort_unstable();
    let mut latest = 0;
    for (_, position) in &mut known {
        latest = latest.max(*position);
        *position = latest;
    }
    let mut placed = 0;
    for op in ops.iter_mut().filter(|op| is_from_memory(op)) {
        let returned = known.partition_point(|(return_ns, _)| *return_ns < op.call_ns);
        op.position = op.position.max(known[..returned].last().map(|(_, position)| *position));
        placed += 1;
    }
    placed
}

#[cfg(test)]
mod tests {
    use checker::{Answer, Call, Limits, Recording, Verdict, check};

    use super::*;

    fn get(key: &str, value: Option<&str>, [call, end, position]: [u64; 3]) -> Op {
        Op::new(call, Call::Get { key: key.into() }, call)
            .ok(end, Answer::Value(value.map(Into::into)))
            .at(position)
    }

    fn from_memory(op: Op) -> Op {
        Op { node: Some(MEMORY.into()), ..op }
    }

    /// Returns whether these reads are linearizable with a write of `a` at position 5 and one of
    /// `b` at 7.
    fn is_linearizable(reads: &[Op]) -> bool {
        let put = |key: &str, [call, end, position]: [u64; 3]| {
            Op::new(call, Call::Put { key: key.into(), value: b"v".into() }, call)
                .ok(end, Answer::Done)
                .at(position)
        };
        let mut ops = [&[put("a", [10, 20, 5]), put("b", [30, 40, 7])], reads].concat();
        assert_eq!(place(&mut ops), reads.iter().filter(|op| is_from_memory(op)).count());
        let mut recording = Recording::new();
        for op in ops {
            recording.push(op).expect("a valid operation");
        }
        check(&recording, &Limits::default()) == Verdict::Linearizable
    }

    #[test]
    fn a_cached_read_is_a_violation_only_if_it_misses_a_finished_write_of_its_key() {
        let filled_early = |key, value| from_memory(get(key, value, [50, 51, 5]));
        assert!(is_linearizable(&[filled_early("a", Some("v"))]));
        assert!(!is_linearizable(&[filled_early("b", None)]));
        assert!(
            is_linearizable(&[from_memory(get("b", None, [35, 36, 5]))]),
            "the write may come later"
        );
        // Filled during the request, and with a later state than anybody else knew.
        assert!(is_linearizable(&[from_memory(get("b", Some("v"), [35, 50, 7]))]));
        // A read of another client has shown that the write is over.
        assert!(!is_linearizable(&[
            get("b", Some("v"), [31, 33, 7]),
            from_memory(get("b", None, [35, 36, 5]))
        ]));
    }
}
