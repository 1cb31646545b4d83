//! Reads the files of a run other than its recording: settings, verdict, faults and leaders. Each
//! part may be missing.

use std::collections::BTreeMap;
use std::fs::File;
use std::path::Path;
use std::{fmt, io};

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::exit::{Exit, Failure};
use crate::fault::effect::Effect;
use crate::user_file::RECORDS_LEN_MAX;

#[derive(Default)]
pub(crate) struct Records {
    pub(crate) run: Description,
    pub(crate) conclusion: Option<Conclusion>,
    pub(crate) coverage: Coverage,
    /// The run's faults, ordered by start time.
    pub(crate) faults: Vec<FaultSpan>,
    pub(crate) leaders: Vec<Leadership>,
    /// The data for the report's step-by-step animation of the nodes, which only a simulated run
    /// has.
    pub(crate) playback: Option<serde_json::Value>,
}

/// A run's title and settings, as read from `run.json` for the HTML report.
#[derive(Default, Serialize, Deserialize)]
pub(crate) struct Description {
    pub(crate) title: Option<String>,
    replay: Option<String>,
    began: Option<String>,
    /// A note for the report on which requests the recording covers, or `None` if it covers all.
    scope: Option<String>,
    /// The settings of the run, which only a run with real processes has.
    pub(super) scenario: Option<serde_json::Map<String, serde_json::Value>>,
}

/// A run's verdict and the reasons for it, as read from `result.json` for the HTML report.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Conclusion {
    pub(crate) verdict: String,
    pub(crate) reasons: Vec<String>,
}

/// The lists of properties that a run has and has not checked, whatever its verdict. The terminal,
/// the page and `result.json` show the same lines.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Coverage {
    pub(crate) checked: Vec<String>,
    pub(crate) not_checked: Vec<String>,
}

impl Coverage {
    pub(crate) fn add(&mut self, is_checked: bool, what: impl fmt::Display) {
        if is_checked { self.add_checked(what) } else { self.add_not_checked(what) }
    }

    pub(crate) fn add_checked(&mut self, what: impl fmt::Display) {
        self.checked.push(what.to_string());
    }

    pub(crate) fn add_not_checked(&mut self, what: impl fmt::Display) {
        self.not_checked.push(what.to_string());
    }
}

/// A fault with its start and end times, on the clock of the recording.
#[derive(Default)]
pub(crate) struct FaultSpan {
    pub(crate) name: String,
    /// The fault's targets, or which hosts it cuts off from which.
    pub(crate) detail: String,
    pub(crate) from_ns: u64,
    /// When the fault ended, or `u64::MAX` if it has not.
    pub(crate) to_ns: u64,
    pub(crate) effect: Option<Effect>,
}

impl fmt::Display for FaultSpan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.name)?;
        if self.detail.is_empty() { Ok(()) } else { write!(f, " ({})", self.detail) }
    }
}

/// A line of `leaders.jsonl`: when a leader was seen first and last.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Leadership {
    at_ms: u64,
    #[serde(default)]
    pub(crate) until_ms: u64,
    pub(crate) leader: String,
    /// The leader's term, or 0 if the system has no terms.
    pub(crate) term: u64,
    /// Whether the cluster was seen without a leader after `until_ms`.
    #[serde(skip)]
    pub(crate) is_over: bool,
}

impl fmt::Display for Leadership {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} leads", self.leader)?;
        if self.term == 0 { Ok(()) } else { write!(f, " in term {}", self.term) }
    }
}

impl Leadership {
    /// Records in `all` that `leader` leads at `now_ms`, by extending the last period or starting a
    /// new one.
    pub(crate) fn note(all: &mut Vec<Leadership>, leader: String, term: u64, now_ms: u64) {
        match all.last_mut() {
            Some(last) if last.term == term && last.leader == leader && !last.is_over => {
                last.until_ms = now_ms
            }
            // A former leader that is cut off may still claim to lead.
            Some(last) if last.term > term => {}
            _ => all.push(Leadership {
                at_ms: now_ms,
                until_ms: now_ms,
                leader,
                term,
                is_over: false,
            }),
        }
    }

    pub(super) fn until_ns(&self) -> u64 {
        self.until_ms.saturating_mul(1_000_000)
    }

    pub(super) fn at_ns(&self) -> u64 {
        self.at_ms.saturating_mul(1_000_000)
    }
}

/// A line of `faults.jsonl`.
#[derive(Deserialize)]
struct FaultLine {
    at_ns: u64,
    event: String,
    id: u64,
    fault: String,
    #[serde(default)]
    targets: Vec<String>,
    #[serde(alias = "cut")]
    detail: Option<String>,
    effect: Option<Effect>,
}

impl Records {
    pub(crate) fn read(dir: &Path) -> Result<Records, Failure> {
        let mut faults = BTreeMap::new();
        for line in read_values::<FaultLine>(&dir.join("faults.jsonl"))? {
            let fault = faults.entry(line.id).or_insert(FaultSpan {
                name: line.fault,
                detail: line.detail.unwrap_or_else(|| line.targets.join(", ")),
                from_ns: line.at_ns,
                to_ns: u64::MAX,
                effect: None,
            });
            if line.event == "end" {
                fault.to_ns = line.at_ns.max(fault.from_ns);
                fault.effect = line.effect;
            }
        }
        let mut faults: Vec<FaultSpan> = faults.into_values().collect();
        faults.sort_by_key(|fault| fault.from_ns);
        Ok(Records {
            run: read_values(&dir.join("run.json"))?.pop().unwrap_or_default(),
            conclusion: read_values(&dir.join("result.json"))?.pop(),
            coverage: read_values(&dir.join("result.json"))?.pop().unwrap_or_default(),
            faults,
            leaders: read_values(&dir.join("leaders.jsonl"))?,
            playback: read_values(&dir.join("recording.json"))?.pop(),
        })
    }
}

/// Returns the JSON values in a file; none if there is no such file.
pub(crate) fn read_values<T: DeserializeOwned>(path: &Path) -> Result<Vec<T>, Failure> {
    let values = File::open(path).and_then(|file| {
        let text = text::read(file, RECORDS_LEN_MAX)?;
        Ok(serde_json::Deserializer::from_str(&text).into_iter().collect::<Result<_, _>>()?)
    });
    values.or_else(|error| match error.kind() {
        io::ErrorKind::NotFound => Ok(Vec::new()),
        _ => Err(Exit::Usage.with_message(format!("{}: {error}", path.display()))),
    })
}
