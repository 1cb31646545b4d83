//! `kvcli lease`: grants, renews, revokes and lists leases. The keys of a lease are deleted when it
//! expires or is revoked.

use std::io::Write;
use std::time::Duration;

use clerk::ClerkError;
use clerk::internal::{KeepAlive, ListPage, requests, since_boot};
use documents::{Granted, ListedLease};
use wire::{LeaseId, LeaseOp, Op, WriteError};

use crate::client;
use crate::client::interrupts::Interrupts;
use crate::command_line::settings::{Settings, clerk};
use crate::command_line::{LeaseCommand, Mode, compact_duration};
use crate::commands::history::reads::ask;
use crate::failure::{Failure, request_failure};
use crate::output::holder::Holder;
use crate::output::{self, document, say};

const COLUMNS: [&str; 7] = ["LEASE", "TIME", "LEFT", "KEYS", "USER", "HOST", "SINCE"];

pub(crate) fn run(command: LeaseCommand, settings: &Settings) -> Result<(), Failure> {
    match command {
        LeaseCommand::Grant { ttl } => {
            let op = LeaseOp::Grant { ttl_ms: ms(ttl) };
            let written =
                client::settle(settings, Op::Lease(op), "lease grant", &compact_duration(ttl))?;
            let lease = LeaseId::granted_at(written.position);
            let position = written.position.0;
            say(|out| match settings.mode {
                Mode::Json | Mode::Jsonl => {
                    document(out, &Granted { lease: lease.into(), position })
                }
                _ => writeln!(out, "{lease}"),
            })
        }
        LeaseCommand::Keep { lease, every: None } => {
            change(lease, LeaseOp::Keep { lease }, "lease keep", settings)
        }
        LeaseCommand::Keep { lease, every: Some(every) } => keep(lease, every, settings),
        LeaseCommand::Revoke { lease } => {
            change(lease, LeaseOp::Revoke { lease }, "lease revoke", settings)
        }
        LeaseCommand::List | LeaseCommand::Keys { .. } if settings.resume.is_some() => {
            Err(Failure::Usage(
                "--resume is not an option of lease list or keys, which write nothing".to_owned(),
            ))
        }
        LeaseCommand::Keys { lease } => keys(lease, settings),
        LeaseCommand::List => list(settings),
    }
}

fn change(lease: LeaseId, op: LeaseOp, name: &str, settings: &Settings) -> Result<(), Failure> {
    let written = client::settle(settings, Op::Lease(op), name, &lease.to_string())?;
    if written.outcome == WriteError::LeaseNotFound.into() {
        return Err(not_found(lease));
    }
    say(|out| output::written(out, settings.mode, &written))
}

pub(crate) fn not_found(lease: LeaseId) -> Failure {
    Failure::No(format!("no such lease, or it has ended: {lease}"))
}

/// Renews the lease until Ctrl-C, or until it may have expired. A renewal that fails is repeated as
/// long as the lease is certainly alive.
fn keep(lease: LeaseId, every: Duration, settings: &Settings) -> Result<(), Failure> {
    if settings.resume.is_some() {
        return Err(Failure::Usage(
            "--resume settles a single renewal: leave --every out".to_owned(),
        ));
    }
    let mut clerk = clerk(settings)?;
    let asked = since_boot();
    let ListPage { items: leases, .. } =
        client::run(&mut clerk, requests::leases(lease.0.get() - 1), settings)?;
    let status =
        leases.first().filter(|status| status.lease == lease).ok_or_else(|| not_found(lease))?;
    let mut kept = KeepAlive::existing(status, asked, every);
    if every >= kept.ttl() {
        let ttl = compact_duration(kept.ttl());
        return Err(Failure::Usage(format!(
            "--every: the lease lasts {ttl}, so it must be renewed more often: a third of that is \
             a good choice"
        )));
    }
    let interrupts = Interrupts::catch()?;
    clerk.watch_descriptor(&interrupts).map_err(request_failure)?;
    // The first error since the last renewal.
    let mut failure = None;
    let ended = loop {
        let expires = kept.expires();
        match clerk.keep_alive(&mut kept, Duration::MAX) {
            Err(ClerkError::LeaseNotFound) => break not_found(lease),
            Err(error) if kept.has_ended() => break request_failure(error),
            Err(error) if failure.is_none() => {
                eprintln!("{}\ntrying again", failure.insert(request_failure(error)).text())
            }
            Ok(()) if expires < kept.expires() => failure = None,
            _ => {}
        }
        if interrupts.take_pending() {
            break Failure::Stopped(interrupts.last());
        }
        if kept.has_ended() {
            break failure.unwrap_or_else(|| {
                Failure::No(format!(
                    "the lease {lease} was not renewed in time, and may have ended"
                ))
            });
        }
    };
    clerk.unwatch_descriptor(&interrupts).map_err(request_failure)?;
    Err(match ended {
        Failure::Clerk { error, finish, .. } => {
            let hint = format!(
                "lease {lease} may have expired, and is no longer renewed. It survives an outage \
                 of the whole cluster: run this command again to keep it"
            );
            Failure::Clerk { error, finish, hint: Some(hint) }
        }
        other => other,
    })
}

fn keys(lease: LeaseId, settings: &Settings) -> Result<(), Failure> {
    let mut from = Some(Vec::new());
    while from.is_some() {
        let page = ask(requests::lease_keys(lease, from), settings)?;
        page.status.ok_or_else(|| not_found(lease))?;
        say(|out| {
            page.keys.iter().try_for_each(|key| match settings.mode {
                Mode::Json | Mode::Jsonl => document(out, &output::json::Pair::new(key, None)),
                _ => writeln!(out, "{}", settings.mode.escape(key)),
            })
        })?;
        from = page.rest;
    }
    Ok(())
}

fn list(settings: &Settings) -> Result<(), Failure> {
    let leases = clerk(settings)?.leases().map_err(request_failure)?;
    let shown: Vec<ListedLease> =
        leases.iter().map(|lease| ListedLease::new(lease, Holder::of(lease).document())).collect();
    let time = |ms: u64| compact_duration(Duration::from_millis(ms));
    let rows = leases.iter().map(|lease| {
        let [user, host, since] = Holder::of(lease).cells();
        [
            lease.lease.to_string(),
            time(lease.ttl_ms),
            time(lease.remaining_ms),
            lease.key_count.to_string(),
            user,
            host,
            since,
        ]
    });
    say(|out| output::list(out, settings.mode, &shown, COLUMNS, rows))
}

pub(super) fn ms(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}
