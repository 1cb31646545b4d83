use std::fmt;

use crate::limits::SEQUENCE_MAX;

pub(crate) const LOG_DIR: &str = "log";

/// The sequence number of a segment. It is displayed as its path in the data directory.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct SegmentName(pub u64);

impl SegmentName {
    pub(crate) const FIRST: SegmentName = SegmentName(1);

    pub(crate) fn next(self) -> SegmentName {
        SegmentName(self.0 + 1)
    }

    pub(crate) fn prev(self) -> Option<SegmentName> {
        (self > SegmentName::FIRST).then(|| SegmentName(self.0 - 1))
    }

    pub(crate) fn path(self) -> String {
        self.to_string()
    }

    /// `None`: the file is not a segment.
    pub(crate) fn parse(file_name: &str) -> Option<SegmentName> {
        let digits = file_name.strip_suffix(".seg")?;
        let sequence = u64::from_str_radix(digits, 16).ok().filter(|sequence| (1..=SEQUENCE_MAX).contains(sequence))?;
        let name = SegmentName(sequence);
        // Accept only the exact name: `1.seg` and `+000000000000001.seg` are not segments.
        (name.path().strip_prefix("log/") == Some(file_name)).then_some(name)
    }
}

impl fmt::Display for SegmentName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{LOG_DIR}/{:016x}.seg", self.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_file_name_per_segment() {
        const NAME: SegmentName = SegmentName(0x1f);
        assert_eq!(NAME.path(), "log/000000000000001f.seg");
        assert_eq!(SegmentName::parse("000000000000001f.seg"), Some(NAME));
        let others = ["1f.seg", "000000000000001F.seg", "+00000000000001f.seg", "0000000000000000.seg", "ffffffffffffffff.seg", "x", ""];
        for other in others {
            assert_eq!(SegmentName::parse(other), None, "{other}");
        }
    }
}
