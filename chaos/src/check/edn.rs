//! Parses EDN, the notation of Clojure, and finds the events in a history that is written in it.

use clojure_reader::edn::{self, Edn};

use super::jepsen::{Event, Mistake};

/// The maximum nesting of an event. Values are compared and printed by recursion, so deeper
/// ones could overflow the stack.
const DEPTH_MAX: usize = 100;
/// The maximum length of an event in bytes. Parsed, it can take many times as much memory.
const LEN_MAX: usize = 16 << 20;

/// Returns the events of a history, which are maps, one after the other or in a vector.
pub(super) fn events(text: &str) -> Result<Vec<Event<'_>>, Mistake<'_>> {
    let mut rest = skip(text);
    let mut events = Vec::new();
    while !rest.is_empty() {
        let (map, after) = read(rest).map_err(|why| Mistake { place: rest, why })?;
        events.push(event(rest, map));
        rest = skip(after);
    }
    Ok(events)
}

fn event<'t>(place: &'t str, mut map: Edn<'t>) -> Event<'t> {
    let map = if let Edn::Tagged(_, record) = &mut map { &mut **record } else { &mut map };
    let mut take = |name: &'static str| match map {
        Edn::Map(fields) => fields.remove(&Edn::Key(name.into())).unwrap_or(Edn::Nil),
        _ => Edn::Nil,
    };
    Event {
        place,
        process: take("process"),
        kind: take("type"),
        function: take("f"),
        key: take("key"),
        value: take("value"),
        time_ns: if let Edn::Int(time) = take("time") { Some(time) } else { None },
    }
}

/// Skips blanks, comments, and the brackets around all events.
pub(super) fn skip(mut text: &str) -> &str {
    loop {
        text = text.trim_start_matches(|it: char| it.is_whitespace() || ",[]()".contains(it));
        if !text.starts_with(';') {
            return text;
        }
        text = text.trim_start_matches(|it| !matches!(it, '\n' | '\r'));
    }
}

/// Parses the first value in `text`, and returns it with the rest of the text.
pub(super) fn read(text: &str) -> Result<(Edn<'_>, &str), String> {
    let (value, _) = text.split_at(measure(text)?);
    let (edn, unread) = edn::read(value).map_err(|error| format!("not EDN: {:?}", error.code))?;
    Ok((edn, &text[value.len() - unread.len()..]))
}

/// A value whose end has not been reached yet.
#[derive(PartialEq)]
enum Open {
    Collection,
    /// `#name`, which applies to the next value.
    Tag,
    /// `#_`, which drops the next value.
    Discard,
}

/// Returns the length of the first value in `text`, or fails if the value exceeds a limit. The
/// parser has no limits of its own. Mistakes in the syntax are left to it.
fn measure(text: &str) -> Result<usize, String> {
    let is_blank = |it: char| it.is_whitespace() || it == ',';
    let is_in_word = |it: char| !is_blank(it) && !"()[]{};\"".contains(it);
    let mut open = Vec::new();
    let mut chars = text.chars();
    while let Some(first) = chars.next() {
        let rest = chars.as_str();
        let depth = open.len();
        match first {
            '(' | '[' | '{' => open.push(Open::Collection),
            ')' | ']' | '}' => drop(open.pop()),
            '#' if rest.starts_with('{') => continue,
            '#' if rest.starts_with('_') => {
                chars.next();
                open.push(Open::Discard);
            }
            '#' => {
                chars = rest.trim_start_matches(is_in_word).chars();
                open.push(Open::Tag);
            }
            ';' => {
                chars.find(|it| matches!(it, '\n' | '\r'));
                continue;
            }
            '"' => {
                while chars.find(|it| matches!(it, '"' | '\\')) == Some('\\') {
                    chars.next();
                }
            }
            _ if is_blank(first) => continue,
            _ => {
                if first == '\\' {
                    chars.next(); // any character, even a bracket
                }
                chars = chars.as_str().trim_start_matches(is_in_word).chars();
            }
        }
        let len = text.len() - chars.as_str().len();
        if open.len() > DEPTH_MAX {
            return Err(format!("this event is nested deeper than the limit of {DEPTH_MAX}"));
        }
        if len > LEN_MAX {
            return Err(format!("this event is longer than the limit of {LEN_MAX} bytes"));
        }
        let has_value_ended = open.len() <= depth;
        if has_value_ended {
            while open.pop_if(|it| *it == Open::Tag).is_some() {}
            if open.pop_if(|it| *it == Open::Discard).is_none() && open.is_empty() {
                return Ok(len);
            }
        }
    }
    Ok(text.len())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_kind_of_nesting_is_refused_past_the_limit() {
        for level in ["[", "#{", "#a ", "#a #_ x ", "[\"]\" ", "[\\] ", "[;]\n", "[a\\\"]\" "] {
            let error = read(&level.repeat(100_000)).unwrap_err();
            assert!(error.contains("nested deeper"), "{level}: {error}");
        }
        assert!(read(&("[".repeat(DEPTH_MAX) + &"]".repeat(DEPTH_MAX))).is_ok());
    }

    #[test]
    fn an_event_past_the_limit_of_length_is_refused() {
        let error = read(&format!("[\"{}\"]", "x".repeat(LEN_MAX))).unwrap_err();
        assert!(error.contains("longer than"), "{error}");
    }

    #[test]
    fn a_value_within_the_limits_is_read_as_by_the_parser_alone() {
        let pieces = [
            "[", "]", "{", "}", "(", ")", "#{", "#a", "#_", "#", "\"", "\\", ";", "\n", "\r", " ",
            " ", ",", "a", ":k", "1", "é",
        ];
        let mut valid = 0;
        for seed in 0..test_support::effort::share(200_000) {
            let mut rng = fastrand::Rng::with_seed(seed);
            let text: String = (0..rng.usize(..10)).map(|_| rng.choice(pieces).unwrap()).collect();
            let expected = edn::read(&text).ok();
            valid += u64::from(expected.is_some());
            assert!(expected.is_none() || read(&text).ok() == expected, "seed {seed}: {text:?}");
        }
        assert!(valid > test_support::effort::share(20_000), "only {valid} are valid");
    }
}
