//! `kvcli load`: writes many keys in one session, in batches, and reports exactly which lines are
//! done.

mod args; // its options
mod backup_keys; // the keys of a backup
mod batch; // the lines of one request
mod dry_run; // `--dry-run`
mod env; // `.env` files
mod exports; // the JSON documents of etcd and Consul
mod format; // recognises the format
mod json; // a JSON document as a tree
mod outcomes; // which lines are done
mod pending; // the lines that wait to be sent
mod reader; // the thread that reads the input
mod record; // what every format is parsed into
mod redis; // the strings that redis-cli prints
mod source; // opens and checks the input
mod tabbed; // lines with a key, a tab and a value
mod table; // CSV
mod tree; // the keys of a nested document
mod yaml; // a YAML document as a tree

use std::io;

use anyhow::Context;
use clerk::internal::{Answer, Driver, RequestNumber};
use clerk::{ClerkError, ResumeToken};
use cli::Progress;
use cli::escape;
use wire::limits::SESSION_WINDOW;

pub(crate) use self::args::LoadArgs;
use self::batch::Batch;
use self::outcomes::LineOutcomes;
use self::pending::Pending;
use self::reader::{Message, Reader};
use self::record::{Line, Record};
use self::source::Source;
use crate::client::interrupts::Interrupts;
use crate::command_line::Mode;
use crate::command_line::settings::{Settings, clerk, resume_command};
use crate::commands::history::undo::OwnWrites;
use crate::commands::{backups, prefixes};
use crate::failure::{Failure, Unsettled, request_failure};
use crate::input::lines::Expiry;
use crate::output::{self, say};

/// The maximum number of batches in flight, which is as many writes as a session allows.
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
    let source = Source { args: args.clone(), namespace: settings.namespace.clone() };
    let interrupts = Interrupts::catch()?; // block the signals before starting another thread
    let reader =
        Reader::start(input, source).context("cannot begin to read").map_err(Failure::Local)?;
    if args.dry_run {
        drop(interrupts);
        return dry_run::run(&reader, settings);
    }
    let mut clerk = clerk(settings)?;
    clerk.watch_descriptor(&interrupts).map_err(request_failure)?;
    clerk.watch_descriptor(&*reader.ready).map_err(request_failure)?;
    clerk.hold_session();
    let fence = settings.resume.map(|token| Fence { token, first: None });
    let outcomes = LineOutcomes::new(args.from_line);
    let mut load =
        Load { clerk: &mut clerk, reader, settings, expiring: 0, outcomes, fence, end: None };
    let interrupted = load.run(&interrupts, &mut progress);
    progress.clear();
    if load.expiring > 0 {
        let warning = "each gets a new lease of its own, which its old holder does not renew";
        let keys = output::key_count(load.expiring);
        output::warn(settings.mode, &format!("{keys} had a lease: {warning}"));
    }
    load.clerk.unwatch_descriptor(&*load.reader.ready).map_err(request_failure)?;
    load.clerk.unwatch_descriptor(&interrupts).map_err(request_failure)?;
    // A resumed load writes its first line alone, so the token does not depend on the batches.
    let next = load.outcomes.next().map(|line| line.put(&settings.namespace));
    let digest = next.as_ref().and_then(ResumeToken::digest_of).unwrap_or_default();
    let left = load.clerk.leave_session(digest);
    let unsettled = load.fence.map(|fence| fence.token).or(left);
    let mut outcomes = load.outcomes;
    let writes = std::mem::take(&mut outcomes.writes);
    let prefix = outcomes.prefix.take().unwrap_or_default();
    let done = outcomes.done();
    let lines = outcomes.acknowledged;
    let has_only_skipped = args.from_line > 1 && outcomes.last < args.from_line;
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
        // The skipped lines may not even exist, so they do not count as done.
        Some(why @ Failure::Usage(_)) if has_only_skipped && unsettled.is_none() => Err(why),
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
                    &format!(
                        "no key of the input begins with {}. To put keys under a prefix, use \
                         --namespace",
                        escape(args.prefix())
                    ),
                );
                prefixes::warn_of_wildcard(args.prefix(), prefixes::AllKeys::NoPrefix, settings);
            }
            say(|out| output::loaded(out, settings.mode, lines, writes.last()))?;
            let rate = output::rate(lines, progress.elapsed());
            output::summary(&mut io::stderr(), settings.mode, &rate)?;
            drop(clerk); // the next request uses its connection
            // A continued load does not know where the first part began.
            let is_whole = args.from_line == 1 && settings.resume.is_none();
            if is_whole { offer_undo(&writes, &prefix, settings) } else { Ok(()) }
        }
    }
}

/// Prints the `revert` command that undoes a load. It does so even without a terminal, because
/// nothing else tells the user the log position before the first write.
fn offer_undo(writes: &OwnWrites, prefix: &[u8], settings: &Settings) -> Result<(), Failure> {
    if matches!(settings.mode, Mode::Json | Mode::Jsonl) {
        return Ok(());
    }
    let text = match writes.undo(prefix, settings) {
        Ok(Some(command)) => format!("to undo it: {command}"),
        Ok(None) => return Ok(()),
        Err(why) => format!("this load {why}"),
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
    reader: Reader,
    settings: &'a Settings,
    /// The number of keys that were sent with a lease.
    expiring: u64,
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
    first: Option<(RequestNumber, Line)>,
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
                || (self.end.is_some() && self.outcomes.pending.is_empty());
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

    /// Reads as many lines as may be pending, and sends batches until `IN_FLIGHT_MAX` are in flight
    /// or no line can be sent.
    fn send(&mut self) {
        let namespace = &self.settings.namespace;
        loop {
            while self.end.is_none() && !self.outcomes.pending.is_full() && self.fetch() {}
            if self.outcomes.in_flight.len() as u64 == IN_FLIGHT_MAX
                || self.fence.as_ref().is_some_and(|fence| fence.first.is_some())
            {
                return;
            }
            let pending = &mut self.outcomes.pending;
            let Some(mut batch) = pending.pop_if(|_| true).map(Batch::new) else { return };
            while self.fence.is_none()
                && let Some(line) = pending.pop_if(|line| batch.has_room_for(line, namespace))
            {
                batch.push(line);
            }
            self.begin(batch);
        }
    }

    fn begin(&mut self, batch: Batch) {
        let request = batch.request(&self.settings.namespace);
        let timeout = self.settings.request_timeout();
        let request_number = match &mut self.fence {
            None => self.clerk.submit(request, timeout),
            Some(fence) if fence.token.is_of(&request) => {
                let request_number = self.clerk.submit_resumed(fence.token, request, timeout);
                fence.first = Some((request_number, batch.first().clone()));
                request_number
            }
            Some(_) => {
                self.outcomes.pending = Pending::default();
                self.end = Some(Err(Failure::OtherInput(batch.first().number)));
                return;
            }
        };
        self.expiring += u64::from(batch.lines[0].pair.expiry != Expiry::Never);
        self.outcomes.in_flight.insert(request_number, batch);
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
            (Err(ClerkError::Unknown { resume: None, .. }), Some((_, line))) => {
                self.outcomes.in_flight.clear();
                self.outcomes.pending.put_back(line);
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
            Some(Message::Records(records)) => {
                for Record { number, pair } in records {
                    self.outcomes.last = number;
                    if let Some(pair) = pair {
                        self.outcomes.pending.push(Line { number, pair });
                    }
                }
            }
            Some(Message::Warning(warning)) => output::warn(self.settings.mode, &warning),
            Some(Message::End(end)) => self.end = Some(end.map_err(unreadable)),
        }
        true
    }
}
