//! `cluster archive`: lists the archives that the cluster knows, or forgets one.

use clerk::internal::{Overview, Row};
use cli::escape;
use serde::Serialize;
use wire::{ArchiveId, ArchiveOp, ArchiveStatus, Op};

use crate::client;
use crate::command_line::settings::{Settings, clerk, command_line};
use crate::failure::{Failure, request_failure};
use crate::output::{self, rough_time, say, size};

const COLUMNS: [&str; 5] = ["ID", "TARGET", "POSITION", "AGE", "KEPT LOG"];

/// An archive in the output for scripts.
#[derive(Serialize)]
struct Listed<'a> {
    id: String,
    target: &'a str,
    position: u64,
    age_ms: u64,
    restorable: bool,
    retained_bytes: u64,
}

pub(crate) fn run(forget: Option<ArchiveId>, settings: &Settings) -> Result<(), Failure> {
    let mut clerk = clerk(settings)?;
    let overview = clerk.overview().map_err(request_failure)?;
    let archives = known(&overview).ok_or_else(|| client::unreachable(settings, &overview))?;
    let Some(id) = forget else { return list(archives, settings) };
    if !archives.iter().any(|archive| archive.id == id) {
        return Err(Failure::No(format!("no such archive: {id}. kvcli cluster archive lists all")));
    }
    let again = |_: &_| command_line(settings, &format!("cluster archive --forget {id}"));
    client::run_write(&mut clerk, Op::Archive(ArchiveOp::Forget { id }).into(), settings, again)
        .map(drop)
}

/// Returns a line about each archive, for `doctor`.
pub(super) fn summaries(overview: &Overview) -> impl Iterator<Item = String> {
    known(overview).unwrap_or_default().iter().map(|archive| {
        let target = escape(archive.target.as_bytes());
        let old = if archive.is_restorable { " old" } else { "" };
        format!("archive {} in {target}: {}{old}", archive.id, age(archive))
    })
}

/// Returns the archives as the node with the highest applied index knows them.
fn known(overview: &Overview) -> Option<&[ArchiveStatus]> {
    let statuses = overview.rows.iter().filter_map(Row::status);
    Some(&statuses.max_by_key(|status| status.applied_index)?.setup.archives)
}

fn age(archive: &ArchiveStatus) -> String {
    if archive.is_restorable { rough_time(archive.age_ms) } else { "no base".to_owned() }
}

fn list(archives: &[ArchiveStatus], settings: &Settings) -> Result<(), Failure> {
    let documents = Vec::from_iter(archives.iter().map(|archive| Listed {
        id: archive.id.to_string(),
        target: &archive.target,
        position: archive.position.0,
        age_ms: archive.age_ms,
        restorable: archive.is_restorable,
        retained_bytes: archive.retained_bytes,
    }));
    let rows = archives.iter().map(|archive| {
        let target = escape(archive.target.as_bytes());
        let position = archive.position.0.to_string();
        [archive.id.to_string(), target, position, age(archive), size(archive.retained_bytes)]
    });
    say(|out| output::list(out, settings.mode, &documents, COLUMNS, rows))
}
