//! Reads a recording in any of the formats that `chaos check` knows, and recognises which it is.

use std::io::{BufReader, Read};

use checker::Recording;

use super::columns::{self, Skipped};
use super::{edn, jepsen};
use crate::report::records::FaultSpan;
use crate::user_file::RECORDS_LEN_MAX;

/// The number of bytes at the start of a file from which its format is recognised.
const HEAD_LEN: u64 = 1 << 20;

/// The content of a file with a recording.
#[derive(Default)]
pub(super) struct History {
    pub(super) recording: Recording,
    /// The faults of Jepsen's nemesis.
    pub(super) faults: Vec<FaultSpan>,
    pub(super) skipped: Skipped,
}

#[derive(PartialEq, Debug)]
enum Format {
    Json,
    Edn,
    Columns,
}

/// Reads a history.
///
/// # Errors
///
/// The input cannot be read, exceeds a limit or is malformed. The message names the line.
pub(super) fn read(input: impl Read) -> Result<History, String> {
    let mut input = text::stream(input).map_err(|error| error.to_string())?;
    let mut head = Vec::new();
    input.by_ref().take(HEAD_LEN).read_to_end(&mut head).map_err(|error| error.to_string())?;
    let format = format(&String::from_utf8_lossy(&head));
    let input = head.chain(input);
    let mut history = History::default();
    if format == Format::Json {
        history.recording = checker::read(BufReader::new(input)).map_err(|it| it.to_string())?;
        return Ok(history);
    }
    let text = text::read(input, RECORDS_LEN_MAX).map_err(|error| error.to_string())?;
    let events = match format {
        Format::Columns => columns::events(&text, &mut history.skipped),
        _ => edn::events(&text),
    };
    let events = events.map_err(|mistake| mistake.describe(&text))?;
    if events.is_empty() && history.skipped.count > 0 {
        return Err(
            "no line is an operation, from line 1 on: expected lines of JSON, or a history \
                    or a log of Jepsen"
                .into(),
        );
    }
    (history.recording, history.faults) =
        jepsen::pair_up(&events).map_err(|mistake| mistake.describe(&text))?;
    Ok(history)
}

/// Returns the format of a text that begins with `head`.
fn format(head: &str) -> Format {
    if head.trim().is_empty() {
        return Format::Json;
    }
    let start = edn::skip(head);
    match (start.strip_prefix('{').map(edn::skip), start.strip_prefix('#')) {
        (Some(fields), _) if fields.starts_with([':', '#']) => Format::Edn,
        (Some(_), _) => Format::Json,
        (_, Some(tag)) if !tag.starts_with([' ', '#']) => Format::Edn,
        _ if start.is_empty() => Format::Edn,
        _ => Format::Columns,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const EDN: &str = "[#jepsen.history.Op{:process 0 :type :invoke :f :cas :value [1 [2 3]]}\n\
        {:process :nemesis :f :start :time 9223372036854775807}\n\
        {:process 1, :type :invoke, :f :append, :key \"k\", :value \"é\"}]";
    const LOG: &str = "INFO  jepsen.util - 0\t:invoke\t:write\t1\n:nemesis\t:info\t:start\tnil\n\
        0\t:info\t:write\t1\té\n";

    #[test]
    fn a_damaged_history_is_read_or_refused_with_a_line() {
        for seed in 0..test_support::effort::share(20_000) {
            let mut rng = fastrand::Rng::with_seed(seed);
            let mut bytes = rng.choice([EDN, LOG]).unwrap().as_bytes().to_vec();
            for _ in 0..rng.usize(1..4) {
                let at = rng.usize(..bytes.len());
                let from = rng.usize(..bytes.len());
                match rng.u8(..3) {
                    0 => drop(bytes.remove(at)),
                    1 => bytes.insert(at, bytes[from]),
                    _ => bytes[at] = rng.u8(..),
                }
            }
            let error = read(&bytes[..]).err();
            assert!(error.as_ref().is_none_or(|it| it.contains("line ")), "seed {seed}: {error:?}");
        }
    }

    #[test]
    fn an_edn_completion_that_mismatches_its_invocation_is_refused_with_its_line() {
        for (completion, is_valid) in [
            (":ok :f :write :value [1 2]", true),
            (":info :f :write :value :timed-out", true),
            (":fail :f :write :value [1 nil]", true),
            (":ok :f :read :value [1 2]", false),
            (":ok :f :write :value [3 2]", false),
            (":ok :f :write :value [1 3]", false),
            (":fail :f :write :value [1 3]", false),
        ] {
            let lines = [
                "{:process 0 :type :invoke :f :read :value [1 nil]}",
                "{:process 1 :type :invoke :f :write :value [1 2]}",
                &format!("{{:process 1 :type {completion}}}"),
            ];
            let error = read(lines.join("\n").as_bytes()).err();
            assert_eq!(error.is_none(), is_valid, "{completion}: {error:?}");
            assert!(error.is_none_or(|why| why.starts_with("line 3: the :f")), "{completion}");
        }
    }
}
