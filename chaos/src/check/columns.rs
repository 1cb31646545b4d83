//! Finds the events in Jepsen's `history.txt`, and in its logs. An event is a line with columns for
//! the process, the type, the function, the value and, optionally, an error:
//!
//! ```text
//! 3   :info   :cas    [1 2]   :timeout
//! INFO  jepsen.util - 3   :ok     :read   2
//! ```
//!
//! Logs have other lines too, and an error can span several lines. Such lines are skipped, but a
//! line that looks like a damaged event is refused, because the verdict could depend on it.

use clojure_reader::edn::Edn;

use super::edn;
use super::jepsen::{Event, Mistake};

const TYPES: [&str; 4] = [":invoke", ":ok", ":fail", ":info"];

/// The lines of a log that are neither events nor blank.
#[derive(Default)]
pub(super) struct Skipped {
    pub(super) count: usize,
    /// The number of the first one, counted from 1.
    pub(super) first: usize,
}

/// Returns the events in `text`, and counts the other lines in `skipped`.
pub(super) fn events<'t>(
    text: &'t str,
    skipped: &mut Skipped,
) -> Result<Vec<Event<'t>>, Mistake<'t>> {
    let mut events = Vec::new();
    let mut is_analysis = false;
    for (line, number) in text.lines().zip(1..).filter(|(line, _)| !line.trim().is_empty()) {
        let wrong = |why| Mistake { place: line, why };
        if let Some(columns) = find_columns(line) {
            events.push(event(columns).map_err(wrong)?);
            continue;
        }
        // The analysis at the end of a log quotes events as maps.
        is_analysis |= line.contains("jepsen.core") && line.contains("Analy");
        if !is_analysis && is_in_other_format(line) {
            let why = "this is an event in EDN or JSON, but the text above it is not: remove that";
            return Err(wrong(why.into()));
        }
        skipped.count += 1;
        if skipped.count == 1 {
            skipped.first = number;
        }
    }
    Ok(events)
}

fn is_in_other_format(line: &str) -> bool {
    edn::skip(line).starts_with(['{', '#'])
        && [":process", "\"op\""].iter().any(|field| line.contains(field))
}

/// Returns the part of `line` after the prefix of the logger, if the line could be an event. That
/// is so if it has a type and a function, or if the prefix is followed by a process, and then by
/// a keyword or a type without its colon.
fn find_columns(line: &str) -> Option<&str> {
    let mut is_after_prefix = true;
    let mut rest = line.trim_start();
    if TYPES.contains(&split_word(rest).0) {
        return Some(rest); // the process is missing
    }
    while !rest.is_empty() {
        let (word, after) = split_word(rest);
        let (next, after_next) = split_word(after);
        let is_process = word == ":nemesis" || word.bytes().all(|byte| byte.is_ascii_digit());
        let is_in_map = word.ends_with(":type");
        let has_keyword = next.starts_with(':')
            || after_next.starts_with(':')
            || TYPES.iter().any(|kind| kind[1..] == *next);
        if is_after_prefix && is_process && has_keyword
            || TYPES.contains(&next) && after_next.starts_with(':') && !is_in_map
        {
            return Some(rest);
        }
        is_after_prefix = word == "-" || word.starts_with("jepsen.");
        rest = after;
    }
    None
}

/// Splits `text` into its first word, and the rest from the next word on.
fn split_word(text: &str) -> (&str, &str) {
    let (word, rest) = text.split_once(char::is_whitespace).unwrap_or((text, ""));
    (word, rest.trim_start())
}

fn event(columns: &str) -> Result<Event<'_>, String> {
    let malformed = || "expected a process, a type, a function and a value".to_owned();
    let mut rest = columns;
    let mut next = || {
        if rest.trim().is_empty() {
            return Err(malformed());
        }
        let column;
        (column, rest) = edn::read(rest)?;
        Ok(column)
    };
    let mut event = Event {
        place: columns,
        process: next()?,
        kind: next()?,
        function: next()?,
        key: Edn::Nil,
        value: Edn::Nil,
        time_ns: None,
    };
    // The value of a nemesis is of no use, and is often not valid EDN.
    if !event.is_nemesis() {
        event.value = next()?;
        let is_value_longer = columns.contains('\t')
            && rest.split('\t').next().is_some_and(|more| !more.trim().is_empty());
        if is_value_longer || !matches!(event.process, Edn::Int(_) | Edn::Key(_)) {
            return Err(malformed());
        }
    }
    // The rest of the line is ignored, so it must not hide an operation.
    if has_operation(rest) {
        return Err("this line has several events: end each with a line feed".into());
    }
    Ok(event)
}

/// Returns whether `text` has a type that a function of a register follows.
fn has_operation(text: &str) -> bool {
    let words = text.split_whitespace();
    words.clone().zip(words.skip(1)).any(|(kind, function)| {
        TYPES.contains(&kind) && [":read", ":write", ":cas"].contains(&function)
    })
}
