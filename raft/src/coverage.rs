//! Coverage marks: names for rare paths in the code, so that random tests can report which ones
//! they never reached. They have no other effect.

use alloc::vec::Vec;

/// The names of the rare code paths that were taken since the last `take`, each at most once.
/// Random tests use them to report the paths that they never reach.
#[derive(Clone, Default, Debug)]
pub struct CoverageMarks(Vec<&'static str>);

impl CoverageMarks {
    /// Records that the code path with this name was taken.
    pub fn mark(&mut self, path: &'static str) {
        if !self.0.contains(&path) {
            self.0.push(path);
        }
    }

    /// Moves the names of the code paths taken so far to `out`.
    pub fn take(&mut self, out: &mut Vec<&'static str>) {
        if !self.0.is_empty() {
            out.append(&mut self.0);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_coverage_mark_that_is_hit_repeatedly_is_reported_once() {
        let mut coverage = CoverageMarks::default();
        for path in ["a", "b", "a", "a"] {
            coverage.mark(path);
        }
        let mut taken = alloc::vec!["before"];
        coverage.take(&mut taken);
        coverage.take(&mut taken);
        assert_eq!(taken, ["before", "a", "b"]);
    }
}
