//! Implements the commands.

mod archives; // `cluster archive`
pub(crate) mod backups; // `kvcli backup`
pub(crate) mod bench; // measures a cluster under load
pub(crate) mod config; // `kvcli config`
pub(crate) mod doctor; // `kvcli doctor`
pub(crate) mod dump; // `kvcli dump`
mod edit; // `kvcli edit`
pub(crate) mod history; // reads of the past, and `revert`
pub(crate) mod leases; // `kvcli lease`
pub(crate) mod levels; // `kvcli cluster`
pub(crate) mod load; // `kvcli load`
pub(crate) mod locks; // `kvcli lock`
pub(crate) mod members; // `kvcli member` and `transfer-leader`
mod plan; // the writes of `revert` and `push`
pub(crate) mod prefixes; // `delete --prefix`
pub(crate) mod push; // `kvcli push`
pub(crate) mod scans; // `kvcli scan`, and reading keys page by page
pub(crate) mod transactions; // `kvcli txn`
pub(crate) mod ttl; // `kvcli ttl` and `expire`
pub(crate) mod usage; // `kvcli du`
pub(crate) mod users; // `kvcli user`
pub(crate) mod watch; // `kvcli watch`
pub(crate) mod watch_status; // `status --watch`

use std::ffi::{OsStr, OsString};
use std::io::{self, IsTerminal as _};
use std::os::fd::AsFd as _;
use std::os::unix::ffi::OsStrExt;
use std::time::{Duration, Instant};

use bench::{BenchArgs, BenchError, BenchOp};
use clerk::internal::{Records, Row, Verdict, requests};
use clerk::{ClerkError, Condition, Reading};
use cli::escape;
use cli::words::quote;
use wire::{MemberRole, Op, WriteError, WriteOutcome, Written};

use crate::client;
use crate::client::interrupts::Interrupts;
use crate::command_line::settings::{Settings, clerk};
use crate::command_line::{
    ClusterCommand, Command, ConfigCommand, DeleteArgs, Expected, LeaseArgs, Mode, Write,
};
use crate::failure::{Failure, request_failure};
use crate::input::value::Source;
use crate::output::terminal::Terminal;
use crate::output::{self, say};

/// The interval at which `wait --all` polls the status of the cluster.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Runs a command against the cluster.
///
/// # Panics
///
/// If the command is `demo` or `shell`, which `main` runs itself.
pub(crate) fn run(command: Command, settings: &Settings) -> Result<(), Failure> {
    match command {
        Command::Put { lease, write } => {
            put(write, lease, settings, |value| wire::Write::Put { lease: lease.chosen(), value })
        }
        Command::Append(write) => {
            put(write, LeaseArgs::default(), settings, |value| wire::Write::Append { value })
        }
        Command::Get { keys, stale, at: Some(at) } => {
            history::reads::get(&keys, at, stale, settings)
        }
        Command::Get { keys, stale, at: None } => get(&keys, stale, settings),
        Command::Delete(ref args @ DeleteArgs { key: Some(ref key), .. }) => {
            delete(key, args, settings)
        }
        Command::Delete(args) => prefixes::delete(&args, settings),
        Command::Cas { expected, lease, write } => cas(expected, lease, write, settings),
        Command::Incr { key, amount, ttl } => incr(&key, amount, ttl, settings),
        Command::Edit { key } => edit::run(&key, settings),
        Command::Ttl { key } => ttl::show(&key, settings),
        Command::Expire(args) => ttl::expire(&args, settings),
        Command::Lease { command } => leases::run(command, settings),
        Command::Lock(args) => locks::run(&args, settings),
        Command::Txn { file } => transactions::run(file.as_deref(), settings),
        Command::Scan(args) => scans::scan(args, settings),
        Command::Du(args) => usage::run(&args, settings),
        Command::Watch(args) => watch::run(args, settings),
        Command::Dump(args) => dump::dump(args, settings),
        Command::History(args) => history::changes::run(&args, settings),
        Command::Diff(args) => history::diff::run(args, settings),
        Command::Revert(args) => history::revert::run(&args, settings),
        Command::Compact { oldest } => history::compact(oldest, settings),
        Command::Load(args) => load::load(&args, settings),
        Command::Push(args) => push::run(&args, settings),
        Command::Backup(args) => backups::run(args, settings),
        Command::Status { watch: false } => status(settings),
        Command::Status { watch: true } => watch_status::run(&mut clerk(settings)?, settings),
        Command::Config { command: ConfigCommand::Show } => config::show(settings),
        Command::Doctor => doctor::run(settings),
        Command::Wait { all } => wait(all, settings),
        Command::Member { command } => members::run(command, settings),
        Command::Cluster { command: ClusterCommand::History { bytes, age } } => {
            history::limits(bytes, age, settings)
        }
        Command::Cluster { command: ClusterCommand::Archive { forget } } => {
            archives::run(forget, settings)
        }
        Command::Cluster { command } => levels::run(&command, settings),
        Command::User(args) => users::run(args.command, settings),
        Command::TransferLeader { name } => members::transfer(name, settings),
        Command::Bench(args) => bench(&args, settings),
        Command::Demo(_) | Command::Shell => unreachable!("main runs them"),
    }
}

/// Runs `kvcli put` or `append`. `with_value` builds the write from the value.
fn put(
    write: Write,
    lease: LeaseArgs,
    settings: &Settings,
    with_value: impl Fn(&[u8]) -> wire::Write<'_>,
) -> Result<(), Failure> {
    let key = &stored_key(settings, &write.key)?; // check the key before reading the value
    let source = Source::of(&write);
    let value = &source.read()?;
    let arguments = format!("{}{}", lease.repeat(), source.repeat(&write.key, value));
    let write = with_value(value);
    let op = Op::Key { key, only_if: None, write };
    let written = client::settle(settings, op, write.traits().name, &arguments)?;
    ensure_lease_found(&written, lease)?;
    say(|out| output::written(out, settings.mode, &written))
}

/// Fails if the lease of a write did not exist.
fn ensure_lease_found(written: &Written, args: LeaseArgs) -> Result<(), Failure> {
    match args.lease.filter(|_| written.outcome == WriteError::LeaseNotFound.into()) {
        Some(lease) => Err(leases::not_found(lease)),
        None => Ok(()),
    }
}

fn delete(key: &OsStr, args: &DeleteArgs, settings: &Settings) -> Result<(), Failure> {
    let stored = &stored_key(settings, key)?;
    let (only_if, option) = condition(args.expect.as_deref(), args.version).unzip();
    let mut arguments = option.map(|option| option + " ").unwrap_or_default();
    if args.must_exist {
        arguments += "--must-exist ";
    }
    arguments += &operand(key);
    let name = escape(key.as_bytes());
    let op = Op::Key { key: stored, only_if, write: wire::Write::Delete };
    let written: Written = client::settle(settings, op, "delete", &arguments)?;
    if written.outcome == WriteOutcome::NotFound {
        prefixes::suggest_prefix(key.as_bytes(), settings);
    }
    if args.must_exist && written.outcome == WriteOutcome::NotFound {
        return Err(Failure::No(format!("no such key: {name}")));
    }
    say(|out| match settings.mode {
        Mode::Json | Mode::Jsonl if only_if.is_some() => {
            output::document(out, &output::json::Written::of_conditional_delete(&written))
        }
        mode => output::written(out, mode, &written),
    })?;
    ensure_condition_held(&written, "not deleted", &name)
}

/// Returns the condition of `--expect` or `--version`, with its option for a resume command.
fn condition(expect: Option<&OsStr>, version: Option<u64>) -> Option<(Condition<'_>, String)> {
    match expect.map(OsStr::as_bytes) {
        Some(value) => Some((Condition::Value(value), format!("--expect={}", quote(value)))),
        None => {
            version.map(|version| (Condition::Version(version), format!("--version {version}")))
        }
    }
}

/// Fails if the key `name` did not meet the condition of a write. The message begins with `effect`.
fn ensure_condition_held(written: &Written, effect: &str, name: &str) -> Result<(), Failure> {
    match written.outcome {
        WriteOutcome::NotSwapped { version: 0 } => {
            Err(Failure::No(format!("{effect}: no such key: {name}")))
        }
        WriteOutcome::NotSwapped { version } => {
            Err(Failure::No(format!("{effect}: {name} is at version {version}")))
        }
        _ => Ok(()),
    }
}

fn cas(
    expected: Expected,
    lease: LeaseArgs,
    write: Write,
    settings: &Settings,
) -> Result<(), Failure> {
    let key = &stored_key(settings, &write.key)?;
    let (expect, mut arguments) = condition(expected.expect.as_deref(), expected.version)
        .unwrap_or_else(|| (Condition::Absent, "--absent".into()));
    let source = Source::of(&write);
    let value = &source.read()?;
    arguments = format!("{arguments} {}{}", lease.repeat(), source.repeat(&write.key, value));
    let name = escape(write.key.as_bytes());
    let write = wire::Write::Put { lease: lease.chosen(), value };
    let op = Op::Key { key, only_if: Some(expect), write };
    let written = client::settle(settings, op, "cas", &arguments)?;
    ensure_lease_found(&written, lease)?;
    say(|out| output::written(out, settings.mode, &written))?;
    ensure_condition_held(&written, "not swapped", &name)
}

fn incr(
    key: &OsStr,
    amount: i64,
    ttl: Option<Duration>,
    settings: &Settings,
) -> Result<(), Failure> {
    let stored = &stored_key(settings, key)?;
    let arguments = format!("{}{} {amount}", LeaseArgs { ttl, lease: None }.repeat(), operand(key));
    let write = match ttl {
        Some(ttl) => wire::Write::IncrWithTtl { amount, ttl_ms: leases::ms(ttl) },
        None => wire::Write::Incr { amount },
    };
    let op = Op::Key { key: stored, only_if: None, write };
    let written: Written = client::settle(settings, op, "incr", &arguments)?;
    let name = escape(key.as_bytes());
    match written.outcome {
        WriteOutcome::Incremented { .. } => {
            say(|out| output::written(out, settings.mode, &written))
        }
        WriteOutcome::Failed { error: WriteError::Overflow, .. } => {
            Err(Failure::No(format!("not incremented: {name} would not fit in 64 bits")))
        }
        _ => Err(Failure::No(format!(
            "not incremented: {name} does not hold a 64-bit number (decimal digits, no line feed)"
        ))),
    }
}

/// Prints the value of one key, or several keys like a scan does. All must exist.
fn get(keys: &[OsString], stale: bool, settings: &Settings) -> Result<(), Failure> {
    let stored = keys.iter().map(|key| stored_key(settings, key)).collect::<Result<Vec<_>, _>>()?;
    let Records { position, age_ms, mut records } =
        history::reads::ask(requests::get_many(stored, stale), settings)?;
    if stale {
        output::age(&mut io::stderr(), settings.mode, position, age_ms)?;
    }
    settings.namespace.strip(&mut records);
    let outcome = ensure_all_found(keys, |key| records.iter().any(|record| record.key == key));
    say(|out| match keys {
        [key] => {
            let reading = Reading { record: records.pop(), position };
            output::reading(out, settings.mode, key.as_bytes(), &reading)
        }
        _ => output::Items::new(settings.mode).write(out, &records),
    })?;
    outcome
}

/// Checks that all `keys` exist, and otherwise fails with the names of the missing ones.
fn ensure_all_found(keys: &[OsString], exists: impl Fn(&[u8]) -> bool) -> Result<(), Failure> {
    let is_missing = |key: &&OsString| !exists(key.as_bytes());
    let missing: Vec<String> =
        keys.iter().filter(is_missing).map(|key| escape(key.as_bytes())).collect();
    if missing.is_empty() {
        Ok(())
    } else {
        Err(Failure::No(format!("no such key: {}", missing.join(", "))))
    }
}

fn status(settings: &Settings) -> Result<(), Failure> {
    let overview = clerk(settings)?.health().map_err(request_failure)?;
    if overview.refusal().is_none() || matches!(settings.mode, Mode::Json | Mode::Jsonl) {
        say(|out| output::status::overview(out, settings.mode, Terminal::now(), &overview))?;
    }
    match overview.verdict {
        Verdict::Healthy => Ok(()),
        Verdict::Unreachable => Err(client::unreachable(settings, &overview)),
        _ => Err(Failure::NotHealthy(overview.summary())),
    }
}

/// Runs `kvcli wait`. It uses a linearizable read, since only that proves that a leader serves. The
/// read names no key, so it needs no role.
fn wait(all: bool, settings: &Settings) -> Result<(), Failure> {
    let began = Instant::now();
    let mut clerk = clerk(settings)?;
    client::run(&mut clerk, requests::position(false), settings)?;
    let interrupts = Interrupts::catch()?;
    loop {
        let overview = clerk.health().map_err(request_failure)?;
        overview.check_one_cluster().map_err(request_failure)?;
        // Do not require a healthy cluster: members whose memory is full must be restarted one by
        // one, to raise their limit.
        let is_missing = |row: &Row| {
            row.member
                .as_ref()
                .is_some_and(|member| member.role == MemberRole::Joining || row.problem.is_some())
        };
        if !all || overview.verdict <= Verdict::Degraded && !overview.rows.iter().any(is_missing) {
            return say(|out| output::status::ready(out, settings.mode, &overview));
        }
        let endpoints = overview.tried();
        if interrupts.take_pending() {
            return Err(Failure::Interrupted {
                signal: interrupts.last(),
                error: ClerkError::NotDone { endpoints },
                finish: None,
            });
        }
        if began.elapsed() + POLL_INTERVAL >= settings.timeout {
            return Err(Failure::Clerk {
                error: ClerkError::NotDone { endpoints },
                finish: None,
                hint: Some(escape(overview.summary().as_bytes())),
            });
        }
        clerk.turn(POLL_INTERVAL).map_err(request_failure)?;
    }
}

/// Runs `kvcli bench`, and prints the results even if some requests failed.
fn bench(args: &BenchArgs, settings: &Settings) -> Result<(), Failure> {
    let interrupts = Interrupts::catch()?;
    if io::stderr().is_terminal() {
        let prepared = if args.op == BenchOp::Put { "" } else { "all keys are written, " };
        let warmup = args.warmup;
        let seconds = args.seconds;
        eprintln!("{prepared}{warmup} s are warm-up, {seconds} s are measured (Ctrl-C ends it)");
    }
    let options = settings.tls.options(settings.mode)?;
    let report = match crate::commands::bench::run(
        args,
        &settings.endpoints,
        &options,
        &settings.namespace,
        settings.request_timeout(),
        interrupts.as_fd(),
    ) {
        Ok(report) => report,
        Err(BenchError::Interrupted) => {
            interrupts.take_pending(); // takes the signal, which would end the process otherwise
            return Err(Failure::Stopped(interrupts.last()));
        }
        Err(BenchError::Prepare(error)) => {
            let hint = client::hint(&error, settings);
            return Err(Failure::Clerk { error, finish: None, hint });
        }
    };
    let mode = if args.json { Mode::Json } else { settings.mode };
    say(|out| output::bench::report(out, mode, args, &report))?;
    // Scripts expect an error in JSON to be the only document on standard error.
    if report.first_error.is_none() || !matches!(mode, Mode::Json | Mode::Jsonl) {
        output::warn_if_unoptimised(mode);
    }
    match &report.first_error {
        Some(first) => Err(Failure::No(format!(
            "{} errors, the first: {}",
            report.errors,
            escape(first.as_bytes())
        ))),
        None => Ok(()),
    }
}

/// Quotes a key for a shell, so that it cannot be taken for an option.
fn operand(key: &OsStr) -> String {
    let separator = if key.as_bytes().starts_with(b"-") { "-- " } else { "" };
    format!("{separator}{}", quote(key.as_bytes()))
}

/// Returns the key as the cluster stores it, with the namespace in front. Fails if the key is
/// empty.
fn stored_key(settings: &Settings, key: &OsStr) -> Result<Vec<u8>, Failure> {
    settings
        .namespace
        .stored_key(key.as_bytes())
        .map_err(|reason| request_failure(ClerkError::Rejected { reason }))
}
