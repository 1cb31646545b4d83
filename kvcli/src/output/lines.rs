//! Finds the lines in which two values differ, and shows them so that every difference can be seen.

use std::fmt::Write as _;
use std::ops::Range;
use std::time::{Duration, Instant};

use cli::escape;
use similar::{Algorithm, DiffOp, DiffTag, capture_diff_slices_deadline, group_diff_ops};

/// The longest line that is always shown in full, in bytes. Of a longer one, the parts that differ
/// are shown.
pub(crate) const SHORT_LEN_MAX: usize = 160;
/// The number of equal lines that are shown before and after a difference.
const CONTEXT_LINES: usize = 2;
/// The number of equal bytes that are shown before and after a difference within a long line.
const CONTEXT_LEN: usize = 24;
/// The time that comparing two values may take for each of their bytes.
const SEARCH_TIME_PER_BYTE: Duration = Duration::from_nanos(300);

/// A line of a value with its line feed, or an excerpt of a long line.
#[derive(Clone, Copy)]
pub(crate) struct Line<'a> {
    /// The number of the line, counted from 1.
    number: usize,
    whole: &'a [u8],
    /// The byte offsets of the part that is shown.
    start: usize,
    end: usize,
}

impl<'a> Line<'a> {
    fn new(index: usize, whole: &'a [u8]) -> Line<'a> {
        Line { number: index + 1, whole, start: 0, end: whole.len() }
    }

    fn is_long(&self) -> bool {
        self.whole.len() > SHORT_LEN_MAX
    }

    /// Returns the excerpt with these bytes, widened to whole characters.
    fn excerpt(self, bytes: Range<usize>) -> Line<'a> {
        let is_boundary = |at: &usize| self.whole.get(*at).is_none_or(|byte| byte & 0xc0 != 0x80);
        let start = (0..=bytes.start).rev().take(4).find(is_boundary).unwrap_or(bytes.start);
        let end = (bytes.end..).take(4).find(is_boundary).unwrap_or(bytes.end);
        Line { start, end, ..self }
    }

    /// Returns whether this is the end of a value that has no final line feed.
    pub(crate) fn lacks_line_feed(&self) -> bool {
        self.end == self.whole.len() && !self.whole.ends_with(b"\n")
    }

    /// Returns the line's number, followed by the column in bytes if its start is left out.
    pub(crate) fn place(&self) -> String {
        match self.start {
            0 => self.number.to_string(),
            start => format!("{}:{}", self.number, start + 1),
        }
    }

    /// Returns about `len_max` bytes as text, from the start and the end of what is shown. Dots
    /// stand for the parts that are left out.
    pub(crate) fn text(&self, len_max: usize) -> String {
        let content = self.whole.strip_suffix(b"\n").unwrap_or(self.whole);
        let end = self.end.min(content.len());
        let before = if self.start > 0 { "..." } else { "" };
        let after = if end < content.len() { "..." } else { "" };
        if end - self.start <= len_max.saturating_add(CONTEXT_LEN) {
            return format!("{before}{}{after}", visible(&content[self.start..end]));
        }
        let head = self.excerpt(self.start..self.start + len_max / 4 * 3);
        let tail = self.excerpt(end - len_max / 4..end);
        format!(
            "{before}{}... ({} bytes) ...{}{after}",
            visible(&content[self.start..head.end]),
            tail.start - head.end,
            visible(&content[tail.start..end])
        )
    }
}

/// Consecutive lines that are in both values, or only in one of them.
pub(crate) enum Run<'a> {
    /// Lines next to a difference, with their numbers in the later value.
    Equal(Vec<Line<'a>>),
    Removed(Vec<Line<'a>>),
    Added(Vec<Line<'a>>),
}

/// Returns the lines that differ, with some equal lines around them. The search for equal parts
/// takes at most `base_time`, and a time for each byte. What is left then counts as replaced.
pub(crate) fn compare<'a>(before: &'a [u8], after: &'a [u8], base_time: Duration) -> Vec<Run<'a>> {
    let len = u32::try_from(before.len() + after.len()).unwrap_or(u32::MAX);
    let deadline = Instant::now() + base_time + SEARCH_TIME_PER_BYTE * len;
    let split = |value: &'a [u8]| Vec::from_iter(value.split_inclusive(|byte| *byte == b'\n'));
    let old = split(before);
    let new = split(after);
    let mut runs = Vec::new();
    for op in groups(&old, &new, CONTEXT_LINES, deadline).into_iter().flatten() {
        let removed = Vec::from_iter(op.old_range().map(|index| Line::new(index, old[index])));
        let added = Vec::from_iter(op.new_range().map(|index| Line::new(index, new[index])));
        if op.tag() == DiffTag::Equal {
            runs.push(Run::Equal(added));
            continue;
        }
        // Long lines are compared in pairs, in the order in which they were removed and added.
        let pairs =
            removed.iter().filter(|it| it.is_long()).zip(added.iter().filter(|it| it.is_long()));
        let (of_removed, of_added) = pairs.map(|(old, new)| excerpts(*old, *new, deadline)).unzip();
        runs.push(Run::Removed(replace_long(removed, of_removed)));
        runs.push(Run::Added(replace_long(added, of_added)));
    }
    runs
}

/// Returns the differences of two lists, in groups that begin and end with up to `context` equal
/// items.
fn groups<T: Eq + std::hash::Hash>(
    old: &[T],
    new: &[T],
    context: usize,
    deadline: Instant,
) -> Vec<Vec<DiffOp>> {
    // The other algorithms first hash every item, which takes longer than finding a few edits.
    let ops = capture_diff_slices_deadline(Algorithm::RawMyers, old, new, Some(deadline));
    group_diff_ops(ops, context)
}

/// Returns the parts of two long lines in which they differ, those of `old` first.
fn excerpts<'a>(old: Line<'a>, new: Line<'a>, deadline: Instant) -> (Vec<Line<'a>>, Vec<Line<'a>>) {
    let both = |group: &Vec<DiffOp>| {
        let first = group.first()?;
        let last = group.last()?;
        Some((
            old.excerpt(first.old_range().start..last.old_range().end),
            new.excerpt(first.new_range().start..last.new_range().end),
        ))
    };
    groups(old.whole, new.whole, CONTEXT_LEN, deadline).iter().filter_map(both).unzip()
}

/// Replaces the first long lines by their lists of excerpts.
fn replace_long<'a>(lines: Vec<Line<'a>>, excerpts: Vec<Vec<Line<'a>>>) -> Vec<Line<'a>> {
    let mut excerpts = excerpts.into_iter();
    let mut shown = Vec::new();
    for line in lines {
        match line.is_long().then(|| excerpts.next()).flatten() {
            Some(parts) if !parts.is_empty() => shown.extend(parts),
            _ => shown.push(line),
        }
    }
    shown
}

/// Escapes bytes like [`escape`], and also what would make two different lines look the same:
/// spaces at the end, and characters that have no shape of their own.
pub(crate) fn visible(bytes: &[u8]) -> String {
    let escaped = escape(bytes);
    let trimmed = escaped.trim_end_matches(' ');
    let mut text = String::new();
    for (offset, character) in escaped.char_indices() {
        if offset < trimmed.len() && !is_invisible(character) {
            text.push(character);
            continue;
        }
        for byte in character.encode_utf8(&mut [0; 4]).bytes() {
            let _ = write!(text, "\\x{byte:02x}"); // writing to a String cannot fail
        }
    }
    text
}

fn is_invisible(character: char) -> bool {
    match character {
        // The soft hyphen, fillers, marks of zero width or of direction, and tags.
        '\u{ad}' | '\u{61c}' | '\u{180e}' | '\u{3164}' | '\u{feff}' => true,
        '\u{200b}'..='\u{200f}' | '\u{202a}'..='\u{202e}' | '\u{2060}'..='\u{206f}' => true,
        '\u{e0000}'..='\u{e0fff}' => true,
        // Combining accents, and variation selectors.
        '\u{300}'..='\u{36f}' | '\u{fe00}'..='\u{fe0f}' => true,
        _ => character.is_whitespace() && character != ' ',
    }
}
