//! `kvarchive changes`: replays a part of the log, and lists what it did to keys and users.

use std::io::{self, BufWriter, IsTerminal as _, StdoutLock, Write as _};
use std::os::unix::ffi::OsStrExt as _;

use cli::escape;
use node::Replay;
use raft::{EntryHeader, Index};
use wire::{Change, Command, EventsRead, LEVEL_0_5, Op, RangeRead, Role, User, UserOp};

use crate::catalog::timeline::{Goal, Timeline};
use crate::catalog::{Catalog, Stretch};
use crate::failure::{Exit, Failure};
use crate::keys::PrivateKeys;
use crate::options::{ChangesArgs, Moment};
use crate::replayer::Reader;
use crate::target::Target;
use crate::time::shown;

/// The number of bytes after which a value is cut off when the output is a terminal.
const SHOWN_VALUE_LEN_MAX: usize = 60;

/// The range of the log whose changes are listed, as selected by `--since` and `--until`.
struct Bounds {
    since: Goal,
    until: Goal,
}

pub(crate) fn run(args: &ChangesArgs) -> Result<(), Failure> {
    let keys = PrivateKeys::read(&args.keys.key_file)?;
    super::say_time("--since", args.since);
    super::say_time("--until", args.until);
    let target = Target::open(&args.source.target)?;
    let catalogs = super::catalogs(&target, &args.source)?;
    let (catalog, bounds) = super::choose(&catalogs, |catalog| bounds(catalog, args))?;
    let mut reader = Reader::new(&target, &keys, catalog);
    let given = [args.since.zip(Some(bounds.since)), args.until.zip(Some(bounds.until))];
    super::clock_jumps::check(&mut reader, &Vec::from_iter(given.into_iter().flatten()))?;
    let mut printer = Printer::new(args);
    let mut gaps = Vec::new();
    let end = catalog.log_end().unwrap_or_default().min(bounds.until.until);
    for stretch in catalog.stretches() {
        let listed = list(&mut reader, stretch, &bounds, &mut printer);
        reader.progress.clear();
        printer.out.flush().map_err(Failure::from)?;
        listed?;
        if bounds.since.from <= stretch.last && stretch.last < end {
            gaps.push(stretch.last.0.to_string());
        }
    }
    super::warn_of_unusable(&reader);
    let timeline = Timeline::of(catalog);
    let is_doubtful = |object: &crate::name::Object<crate::name::LogName>| {
        let name = object.name;
        name.time_ms.is_none() && bounds.since.from.max(name.after) < end.min(name.last)
    };
    if catalog.log.iter().any(is_doubtful) {
        crate::log("warning: a clock was wrong for a while. Choose by the values, not the times");
    }
    if let Some(Moment::WallMs(since_ms)) = args.since
        && let Some(first) = timeline.points().next().filter(|first| since_ms < first.time_ms)
    {
        crate::log(format_args!("warning: the archive begins at {}", shown(first.time_ms)));
    }
    if !gaps.is_empty() {
        return Err(Exit::Gap.with_message(format!(
            "the list is incomplete, because the archive has a gap after position {}",
            gaps.join(" and ")
        )));
    }
    if printer.row_count == 0 {
        let mut message = match &args.user {
            Some(user) => {
                format!("{} has changed none of these keys in that time", escape(user.as_bytes()))
            }
            None => "none of these keys has changed in that time".to_owned(),
        };
        let prefix = args.prefix.as_deref().unwrap_or_default().as_bytes();
        if prefix.contains(&b'*') || prefix.contains(&b'?') {
            message += "; a prefix has no wildcards";
        }
        return Err(Exit::No.with_message(message));
    }
    Ok(())
}

/// Translates `--since` and `--until` into a range of one cluster's archived log. Fails with the
/// reason if that range lies outside the archive, or if there is no complete base.
fn bounds(catalog: &Catalog, args: &ChangesArgs) -> Result<Bounds, String> {
    let stretches = catalog.stretches();
    let (first, last) =
        stretches.first().zip(stretches.last()).ok_or("it has no complete base yet")?;
    let timeline = Timeline::of(catalog);
    let end = last.last.max(catalog.log_end().unwrap_or_default());
    let goal = |moment| match moment {
        Moment::Latest => Ok(Goal::exactly(end)),
        Moment::Position(position) => Ok(Goal::exactly(position.min(end))),
        Moment::WallMs(time_ms) => timeline.rough_goal(catalog, time_ms, end),
    };
    let since = goal(args.since.unwrap_or(Moment::Position(Index(0))))?;
    let until = goal(args.until.unwrap_or(Moment::Latest))?;
    match (args.since, args.until, timeline.points().next().zip(timeline.end_ms())) {
        (Some(Moment::WallMs(since_ms)), _, Some((_, end_ms)))
            if end_ms < since_ms && end <= since.from =>
        {
            Err(format!("the archive ends at {}", shown(end_ms)))
        }
        (_, Some(Moment::WallMs(until_ms)), Some((start, _))) if until_ms < start.time_ms => {
            Err(format!("the archive begins at {}", shown(start.time_ms)))
        }
        (Some(Moment::Position(position)), _, _) if end < position => {
            Err(format!("the archive ends at position {}", end.0))
        }
        _ if until.until < first.first => {
            Err(format!("the archive begins at position {}", first.first.0))
        }
        _ => Ok(Bounds { since, until }),
    }
}

/// Replays the entries that are both in the restorable range `stretch` and within `bounds`, and
/// prints their changes of keys.
fn list(
    reader: &mut Reader<'_>,
    stretch: Stretch,
    bounds: &Bounds,
    printer: &mut Printer,
) -> Result<(), Failure> {
    let within = |goal: Goal| Goal {
        from: goal.from.clamp(stretch.first, stretch.last),
        until: goal.until.clamp(stretch.first, stretch.last),
        ..goal
    };
    let since = within(bounds.since);
    let until = within(bounds.until);
    if until.until <= since.from {
        return Ok(());
    }
    let mut replayer = reader.replay_for(Goal { until: since.until.max(until.until), ..since })?;
    replayer.advance(since, |_, _| Ok(()))?;
    // The rows would overwrite the progress line, and show the progress well enough.
    replayer.reader.progress.hide();
    replayer.advance(until, |replay, header| printer.print(replay, header).map_err(Failure::from))
}

struct Printer {
    out: BufWriter<StdoutLock<'static>>,
    is_terminal: bool,
    keys: EventsRead,
    /// The only user whose changes are printed, if `--user` was given.
    user: Option<String>,
    row_count: u64,
}

/// A line of the output, without the position and the time of its entry.
struct Row<'a> {
    event: &'a str,
    key: &'a [u8],
    value: &'a [u8],
    user: Option<&'a str>,
}

impl Printer {
    fn new(args: &ChangesArgs) -> Printer {
        let prefix = args.prefix.as_deref().unwrap_or_default().as_bytes();
        let keys = EventsRead::watch(RangeRead::prefix(prefix), Index(0), 0);
        let out = BufWriter::new(io::stdout().lock());
        let user = args.user.clone();
        Printer { out, is_terminal: io::stdout().is_terminal(), keys, user, row_count: 0 }
    }

    /// Prints a row for each change of a selected key by the entry that `replay` has just applied,
    /// and without a prefix for its change of a user. `header` is that entry's header.
    fn print(&mut self, replay: &Replay, header: &EntryHeader) -> io::Result<()> {
        let user_change = replay.last_user_change().filter(|_| self.keys.from.is_empty());
        let has_names = LEVEL_0_5 <= replay.state().level().level;
        let user = user_change.as_ref().map(|(command, _)| command.user());
        let user = user.filter(|user| has_names && !user.is_empty());
        if let Some((name, action)) = user_change.and_then(describe_user_change) {
            let row = Row { event: "user", key: name.as_bytes(), value: &action, user };
            self.row(replay.position(), header, &row)?;
        }
        let Some(events) = replay.last_changes(&self.keys) else {
            let user = replay.last_change().and_then(|(_, user)| user);
            let row = Row { event: "too-many", key: b"", value: b"", user };
            return self.row(replay.position(), header, &row);
        };
        for Change { position, kind, key, value, user, .. } in events.into_iter().map(Change::from)
        {
            let row = Row { event: kind.name(), key: &key, value: &value, user: user.as_deref() };
            self.row(position, header, &row)?;
        }
        Ok(())
    }

    /// Prints a row, unless only the changes of another user are wanted.
    fn row(&mut self, position: Index, header: &EntryHeader, row: &Row<'_>) -> io::Result<()> {
        let Row { event, key, value, user } = *row;
        if self.user.is_some() && self.user.as_deref() != user {
            return Ok(());
        }
        self.row_count += 1;
        let escape = if self.is_terminal { escape } else { cli::escape_controls };
        let value = match value.split_at_checked(SHOWN_VALUE_LEN_MAX) {
            Some((beginning, [_, ..])) if self.is_terminal => escape(beginning) + "...",
            _ => escape(value),
        };
        let time = shown(header.wall_ms);
        let user = user.map(|user| format!("\t{}", escape(user.as_bytes()))).unwrap_or_default();
        writeln!(self.out, "{}\t{time}\t{event}\t{}\t{value}{user}", position.0, escape(key))?;
        if self.is_terminal { self.out.flush() } else { Ok(()) }
    }
}

/// Returns the user that a command changes, and the change in the words of `kvcli user`. A removal
/// also names the roles that the user had `before`.
fn describe_user_change<'a>(
    (command, before): (Command<'a>, &[User]),
) -> Option<(&'a str, Vec<u8>)> {
    if let Command::AddAdmin { .. } = command {
        return Some(("admin", b"add as the first admin".to_vec()));
    }
    let (.., Op::User(op)) = command.into_write()? else { return None };
    let of_role = |words: &str, role: Role, prefix: &[u8]| {
        let keys = if prefix.is_empty() { b"--all" } else { prefix };
        [words.as_bytes(), role.name().as_bytes(), keys].join(&b' ')
    };
    let action = match op {
        UserOp::Add { .. } => "add".into(),
        UserOp::Remove { name } => {
            let grants = before.iter().filter(|user| user.name == name).flat_map(|it| &it.grants);
            let lost = grants.flat_map(|grant| of_role("; had", grant.role, &grant.prefix));
            "remove".bytes().chain(lost).collect()
        }
        UserOp::AddToken { .. } => "token".into(),
        UserOp::SetToken { .. } => "token --replace".into(),
        UserOp::RevokeTokens { .. } => "revoke-tokens".into(),
        UserOp::Grant { role, prefix, .. } => of_role("grant", role, prefix),
        UserOp::Revoke { role, prefix, .. } => of_role("revoke", role, prefix),
    };
    Some((op.name(), action))
}
