//! Loads memory into the processor's cache before it is needed.

use prefetch_index::prefetch_index;

const CACHE_LINE_LEN: usize = 64;
/// The processor fetches the rest of a longer record by itself, while it is copied.
const PREFETCHED_LINES_MAX: usize = 6;

/// Starts to load the first items into the processor's cache, and does not wait for them.
pub(super) fn prefetch<T>(items: &[T]) {
    const { assert!(size_of::<T>() <= CACHE_LINE_LEN) };
    for line in items.chunks(CACHE_LINE_LEN / size_of::<T>()).take(PREFETCHED_LINES_MAX) {
        prefetch_index(line, 0);
    }
    prefetch_index(items, items.len().saturating_sub(1)); // an unaligned slice may end in one more cache line
}
