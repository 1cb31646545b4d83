//! `kvcli load`: makes many writes in one session, 64 at a time, and reports exactly which are
//! done.

mod args; // its options
mod converted; // other formats as lines
mod dry_run; // `--dry-run`
mod exports; // the JSON documents of etcd and Consul
mod format; // recognises the format
mod redis; // the strings that redis-cli prints

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::io;

use anyhow::Context;
use clerk::internal::{Answer, Driver, Request, RequestNumber};
use clerk::{ClerkError, Index, ResumeToken};
use cli::Progress;
use cli::escape;
use nix::sys::signal::Signal;
use wire::Written;
use wire::limits::SESSION_WINDOW;

pub(crate) use self::args::LoadArgs;
use crate::client;
use crate::client::interrupts::Interrupts;
use crate::command_line::Mode;
use crate::command_line::settings::{Settings, clerk, command_line, resume_command};
use crate::commands::{backups, history, prefixes};
use crate::failure::{Failure, Unsettled, request_failure};
use crate::input::byte_order_mark;
use crate::input::line_reader::{Line, LineReader, ReaderMessage};
use crate::input::lines::{Expiry, Pair};
use crate::output::{self, say};

/// The maximum number of lines in flight, which is as many writes as a session allows.
const IN_FLIGHT_MAX: u64 = SESSION_WINDOW;

/// Runs `kvcli load`.
///
/// # Errors
///
/// `Failure::Lines`, with the line to resume from, if the load stops early. `Failure::OtherInput`
/// if the resume token does not match the first line.
pub(crate) fn load(args: &LoadArgs, settings: &Settings) -> Result<(), Failure> {
    let mut progress = Progress::begin();
    let input = backups::open(args.path())?;
    let options = args.clone();
    let interrupts = Interrupts::catch()?; // block the signals before starting another thread
    let reader = LineReader::new(move || format::open(input, &options), args.from_line)
        .context("cannot begin to read")
        .map_err(Failure::Local)?;
    if args.dry_run {
        drop(interrupts);
        return dry_run::run(&reader, args, settings);
    }
    let mut clerk = clerk(settings)?;
    clerk.watch_descriptor(&interrupts).map_err(request_failure)?;
    clerk.watch_descriptor(&*reader.lines_ready).map_err(request_failure)?;
    clerk.hold_session();
    let fence = settings.resume.map(|token| Fence { token, first: None });
    let outcomes = LineOutcomes::new(args.from_line);
    let mut load = Load {
        clerk: &mut clerk,
        reader,
        settings,
        args,
        expiring: 0,
        queue: VecDeque::new(),
        outcomes,
        fence,
        end: None,
    };
    let interrupted = load.run(&interrupts, &mut progress);
    progress.clear();
    if load.expiring > 0 {
        let warning = "each gets a new lease of its own, which its old holder does not renew";
        let keys = output::key_count(load.expiring);
        output::warn(settings.mode, &format!("{keys} had a lease: {warning}"));
    }
    load.clerk.unwatch_descriptor(&*load.reader.lines_ready).map_err(request_failure)?;
    load.clerk.unwatch_descriptor(&interrupts).map_err(request_failure)?;
    let left = load.clerk.leave_session(load.outcomes.next_digest());
    let unsettled = load.fence.map(|fence| fence.token).or(left);
    let mut outcomes = load.outcomes;
    let written = outcomes.written.take();
    let done = outcomes.done();
    let lines = outcomes.acknowledged;
    let position = outcomes.position;
    let why = match interrupted {
        Err(failure) => Some(failure),
        Ok(true) => {
            let signal = interrupts.last();
            let error = ClerkError::NotDone { endpoints: Vec::new() };
            Some(outcomes.failure(settings, Some(signal)).unwrap_or(Failure::Interrupted {
                signal,
                error,
                finish: None,
            }))
        }
        Ok(false) => outcomes.failure(settings, None).or(load.end.and_then(Result::err)),
    };
    match why {
        Some(why @ Failure::OtherInput(_)) => Err(why), // no line of this input was loaded
        Some(why) => {
            let unsettled = unsettled.map(|token| {
                let line = resume_command(
                    settings,
                    &token,
                    &format!("load {}--from-line {}", args.repeat_input(), done + 1),
                );
                Unsettled { token: Box::new(token), line, reads_stdin: args.reads_stdin() }
            });
            Err(Failure::Lines { done, unsettled, why: Box::new(why) })
        }
        None => {
            if lines == 0 && args.from_line == 1 && !args.prefix().is_empty() {
                output::warn(
                    settings.mode,
                    &format!("no key of the input begins with {}", escape(args.prefix())),
                );
            }
            say(|out| output::loaded(out, settings.mode, lines, position))?;
            let rate = output::rate(lines, progress.elapsed());
            output::summary(&mut io::stderr(), settings.mode, &rate)?;
            drop(clerk); // the next request uses its connection
            // A continued load does not know where the first part began.
            let is_whole = args.from_line == 1 && settings.resume.is_none();
            match written.filter(|_| is_whole) {
                Some(WrittenKeys { first, prefix }) => offer_undo(first, &prefix, settings),
                None => Ok(()),
            }
        }
    }
}

/// Prints the `revert` command that undoes a load. It does so even without a terminal, because
/// nothing else tells the user the log position before the first write.
fn offer_undo(first: Index, prefix: &[u8], settings: &Settings) -> Result<(), Failure> {
    if matches!(settings.mode, Mode::Json | Mode::Jsonl) {
        return Ok(());
    }
    let keys = prefixes::option(prefix, prefix.is_empty(), "revert")?;
    let revert = command_line(settings, &format!("revert --to {} {keys}", first.prev().0));
    let text = match history::can_undo(prefix, first, settings) {
        Some(true) => format!(
            "an undo also takes back other writes to this range, and lists them first\n\
             to undo it: {revert}"
        ),
        Some(false) => "this load is too large to be undone".to_owned(),
        None => return Ok(()),
    };
    Ok(output::summary(&mut io::stderr(), settings.mode, &text)?)
}

fn unreadable(error: io::Error) -> Failure {
    match error.kind() {
        io::ErrorKind::InvalidData => Failure::Usage(error.to_string()),
        _ => Failure::Local(anyhow::Error::new(error).context("cannot read the rest of the input")),
    }
}

struct Load<'a> {
    clerk: &'a mut Driver,
    reader: LineReader,
    settings: &'a Settings,
    args: &'a LoadArgs,
    /// The number of keys that were sent with a lease.
    expiring: u64,
    /// The lines that were read but not sent yet.
    queue: VecDeque<Line>,
    outcomes: LineOutcomes,
    /// The first write of a resumed load, which makes the cluster refuse delayed writes of the
    /// interrupted one. `None` once it is acknowledged, or if the load is not resumed.
    fence: Option<Fence>,
    /// The reason why no more lines will be read: `Ok` at the end of the input, or the error.
    end: Option<Result<(), Failure>>,
}

/// The first write of a resumed load, which shuts out delayed writes of the earlier load.
///
/// Those may still be on their way, and could overwrite a later line with the same key. So the
/// first line is sent with the earlier load's token: once it has taken effect, the old writes are
/// refused. (Those that took effect before do no harm: their lines were not acknowledged, so all of
/// them are written again.) The other lines have a new session and wait for this one. So the same
/// token can be used any number of times, since it only ever stands for this one write.
struct Fence {
    token: ResumeToken,
    /// The request number and content of the first line, while it is in flight.
    first: Option<(RequestNumber, Pair)>,
}

impl Load<'_> {
    /// Sends lines until none is left to send and none is in flight. Returns whether a signal has
    /// interrupted the load.
    fn run(&mut self, interrupts: &Interrupts, progress: &mut Progress) -> Result<bool, Failure> {
        let mut interrupted = false;
        loop {
            // After an error no more lines are sent, but those in flight are awaited.
            if !interrupted && self.outcomes.failed.is_empty() {
                self.send();
            }
            let no_more = interrupted
                || !self.outcomes.failed.is_empty()
                || (self.end.is_some() && self.queue.is_empty());
            if self.outcomes.in_flight.is_empty() && no_more {
                return Ok(interrupted);
            }
            for (request_number, outcome) in
                self.clerk.turn(progress.wait()).map_err(request_failure)?
            {
                self.settle(request_number, outcome);
            }
            if interrupts.take_pending() {
                interrupted = true;
                for request_number in self.outcomes.in_flight.keys() {
                    self.clerk.cancel(*request_number);
                }
            }
            progress.show(|time| output::rate(self.outcomes.acknowledged, time));
        }
    }

    /// Sends input lines as writes until `IN_FLIGHT_MAX` are in flight. A line waits while one with
    /// the same key is in flight, and so do all lines after it.
    fn send(&mut self) {
        while (self.outcomes.in_flight.len() as u64) < IN_FLIGHT_MAX
            && self.fence.as_ref().is_none_or(|fence| fence.first.is_none())
        {
            let Some(line) = self.queue.pop_front() else {
                if self.end.is_some() || !self.fetch() {
                    return;
                }
                continue;
            };
            match self.args.select(line.pair) {
                Err(why) => {
                    self.queue.clear();
                    self.end = Some(Err(Failure::Usage(format!("line {}: {why}", line.number))));
                }
                Ok(None) => self.outcomes.last = line.number,
                Ok(Some(pair)) if self.outcomes.keys_in_flight.contains(&pair.key) => {
                    self.queue.push_front(Line { number: line.number, pair: Ok(pair) });
                    return;
                }
                Ok(Some(pair)) => self.begin(line.number, pair),
            }
        }
    }

    fn begin(&mut self, number: u64, pair: Pair) {
        let first = self.fence.is_some().then(|| pair.clone());
        let request = Request::from(pair.put(&self.settings.namespace.key(&pair.key)));
        let digest = ResumeToken::digest_of(&request).unwrap_or_default();
        let request_number = match &mut self.fence {
            None => self.clerk.submit(request, self.settings.request_timeout()),
            Some(fence) if fence.token.is_of(&request) => {
                let request_number = self.clerk.submit_resumed(
                    fence.token,
                    request,
                    self.settings.request_timeout(),
                );
                fence.first = first.map(|pair| (request_number, pair));
                request_number
            }
            Some(_) => {
                self.queue.clear();
                self.end = Some(Err(Failure::OtherInput(number)));
                return;
            }
        };
        self.expiring += u64::from(pair.expiry != Expiry::Never);
        self.outcomes.begin(request_number, Sent { number, key: pair.key, digest });
    }

    fn settle(&mut self, request_number: RequestNumber, outcome: Result<Answer, ClerkError>) {
        let is_first = |fence: &mut Fence| {
            fence.first.as_ref().is_some_and(|(first, _)| *first == request_number)
        };
        let Some(fence) = self.fence.take_if(is_first) else {
            return self.outcomes.settle(request_number, outcome);
        };
        match (&outcome, fence.first) {
            (Ok(_), _) => self.outcomes.settle(request_number, outcome),
            // The cluster has evicted the earlier load's session, so none of its writes can take
            // effect any more. That includes this line, so send it again in the new session.
            (Err(ClerkError::Unknown { resume: None, .. }), Some((_, pair))) => {
                let number = self.outcomes.first;
                self.outcomes = LineOutcomes::new(number);
                self.queue.push_front(Line { number, pair: Ok(pair) });
            }
            (Err(_), _) => {
                self.outcomes.settle(request_number, outcome);
                self.fence = Some(Fence { token: fence.token, first: None });
            }
        }
    }

    /// Handles the next message of the reader thread, and returns whether there was one.
    fn fetch(&mut self) -> bool {
        match self.reader.next() {
            None => return false,
            Some(ReaderMessage::Lines(lines)) => self.queue.extend(lines),
            Some(ReaderMessage::Warning(warning)) => output::warn(self.settings.mode, &warning),
            Some(ReaderMessage::SkippedMark) => {
                // ignore errors of stderr
                let _ = output::summary(
                    &mut io::stderr(),
                    self.settings.mode,
                    byte_order_mark::SKIPPED,
                );
            }
            Some(ReaderMessage::Failed(error)) => self.end = Some(Err(unreadable(error))),
            Some(ReaderMessage::End(lines)) => {
                let first = self.outcomes.first;
                self.end = Some(match lines + 1 < first {
                    true => Err(Failure::Usage(format!(
                        "--from-line {first}: there are only {lines} lines"
                    ))),
                    false => Ok(()),
                });
            }
        }
        true
    }
}

#[derive(Debug)]
struct Sent {
    number: u64,
    key: Vec<u8>,
    /// The digest by which a resume token identifies this write.
    digest: u32,
}

/// Tracks which lines of a load are in flight, acknowledged or failed.
#[derive(Debug)]
struct LineOutcomes {
    first: u64,
    /// The number of the last line that was sent or skipped.
    last: u64,
    in_flight: BTreeMap<RequestNumber, Sent>,
    /// The keys of lines in flight.
    keys_in_flight: BTreeSet<Vec<u8>>,
    acknowledged: u64,
    position: Option<u64>,
    /// The log position of the first write and the common prefix of all written keys, which an undo
    /// needs.
    written: Option<WrittenKeys>,
    failed: BTreeMap<u64, (Sent, ClerkError)>,
}

/// The first log position and the common key prefix of a load's acknowledged writes, for the
/// command that undoes it.
#[derive(Debug)]
struct WrittenKeys {
    /// The log position of the earliest write.
    first: Index,
    /// The longest common prefix of the written keys.
    prefix: Vec<u8>,
}

impl LineOutcomes {
    fn new(first: u64) -> LineOutcomes {
        let in_flight = BTreeMap::new();
        let keys_in_flight = BTreeSet::new();
        let failed = BTreeMap::new();
        LineOutcomes {
            first,
            last: first - 1,
            in_flight,
            keys_in_flight,
            acknowledged: 0,
            position: None,
            written: None,
            failed,
        }
    }

    fn begin(&mut self, request_number: RequestNumber, sent: Sent) {
        self.last = sent.number;
        self.keys_in_flight.insert(sent.key.clone());
        self.in_flight.insert(request_number, sent);
    }

    fn settle(&mut self, request_number: RequestNumber, outcome: Result<Answer, ClerkError>) {
        let Some(sent) = self.in_flight.remove(&request_number) else { return };
        self.keys_in_flight.remove(&sent.key);
        match outcome.and_then(Answer::decode::<Written>) {
            Ok(written) => {
                self.acknowledged += 1;
                self.position = self.position.max(Some(written.position.0));
                let WrittenKeys { first, prefix } = self.written.get_or_insert_with(|| {
                    WrittenKeys { first: written.position, prefix: sent.key.clone() }
                });
                *first = written.position.min(*first);
                prefix.truncate(prefix.iter().zip(&sent.key).take_while(|(a, b)| a == b).count());
            }
            Err(error) => drop(self.failed.insert(sent.number, (sent, error))),
        }
    }

    /// Returns the line number up to which all lines are acknowledged or were skipped.
    fn done(&self) -> u64 {
        self.next().map_or(self.last, |sent| sent.number - 1)
    }

    /// Returns the first line that was sent and is not acknowledged.
    fn next(&self) -> Option<&Sent> {
        self.in_flight
            .values()
            .chain(self.failed.values().map(|(sent, _)| sent))
            .min_by_key(|sent| sent.number)
    }

    fn next_digest(&self) -> u32 {
        self.next().map_or(0, |sent| sent.digest)
    }

    /// Returns the error to report for the load: that of the first line with an unknown outcome, or
    /// else that of the first failed line.
    fn failure(self, settings: &Settings, interrupted: Option<Signal>) -> Option<Failure> {
        let unknown = |error: &ClerkError| matches!(error, ClerkError::Unknown { .. });
        let count = self.failed.values().filter(|(_, error)| unknown(error)).count();
        let (number, (Sent { key, .. }, error)) = self
            .failed
            .into_iter()
            .min_by_key(|(number, (_, error))| (!unknown(error), *number))?;
        if let Some(signal) = interrupted {
            return Some(Failure::Interrupted { signal, error, finish: None });
        }
        let line = match count {
            0 | 1 => format!("line {number}, key {}", escape(&key)),
            _ => format!(
                "line {number}, key {}, and {} more of unknown outcome",
                escape(&key),
                count - 1
            ),
        };
        let hint =
            client::hint(&error, settings).map_or(line.clone(), |hint| format!("{line}\n{hint}"));
        Some(Failure::Clerk { error, finish: None, hint: Some(hint) })
    }
}
