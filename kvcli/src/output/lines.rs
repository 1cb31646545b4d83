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
/// The time for comparing two values. After it, the parts that are left count as replaced.
const SEARCH_TIME_MAX: Duration = Duration::from_millis(500);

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

    /// Returns about `len_max` bytes as text. Dots stand for the parts that are left out.
    pub(crate) fn text(&self, len_max: usize) -> String {
        let content = self.whole.strip_suffix(b"\n").unwrap_or(self.whole);
        let wanted_end = self.end.min(content.len());
        let end = self.excerpt(0..wanted_end.min(self.start.saturating_add(len_max))).end;
        let before = if self.start > 0 { "..." } else { "" };
        let after = match end {
            end if end < wanted_end => format!("... ({} more bytes)", wanted_end - end),
            end if end < content.len() => "...".to_owned(),
            _ => String::new(),
        };
        format!("{before}{}{after}", visible(&content[self.start..end]))
    }
}

/// Consecutive lines that are in both values, or only in one of them.
pub(crate) enum Run<'a> {
    /// Lines next to a difference, with their numbers in the later value.
    Equal(Vec<Line<'a>>),
    Removed(Vec<Line<'a>>),
    Added(Vec<Line<'a>>),
}

/// Returns the lines that differ, with some equal lines around them.
pub(crate) fn compare<'a>(before: &'a [u8], after: &'a [u8]) -> Vec<Run<'a>> {
    let deadline = Instant::now() + SEARCH_TIME_MAX;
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
        // The first long line that was removed is compared with the first that was added, and so on.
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
    let ops = capture_diff_slices_deadline(Algorithm::Myers, old, new, Some(deadline));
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
        '\0'..='\x7f' => false,
        // Combining accents, and variation selectors.
        '\u{300}'..='\u{36f}' | '\u{fe00}'..='\u{fe0f}' => true,
        // Within a text, `escape_debug` escapes only unprintable characters and unusual spaces.
        _ => format!(" {character}").escape_debug().count() > 2,
    }
}
