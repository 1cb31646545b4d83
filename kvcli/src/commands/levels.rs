//! `cluster level` and `cluster pin-level`: show the level of the cluster, and keep it from rising.

use std::io::Write;

use clerk::internal::{Overview, requests};
use serde::Serialize;

use crate::client;
use crate::command_line::settings::{Settings, clerk};
use crate::command_line::{ClusterCommand, Mode, Pin};
use crate::failure::{Failure, request_failure};
use crate::output::{document, say};

#[derive(Serialize)]
struct Level {
    level: u16,
    /// The version of kvraft that introduced the cluster's level, which says what operations and
    /// formats it may use.
    since: String,
    pinned: Option<u16>,
    /// The highest level (version of operations and formats) that every responding member supports.
    supported: u16,
}

pub(crate) fn run(command: &ClusterCommand, settings: &Settings) -> Result<(), Failure> {
    let mut clerk = clerk(settings)?;
    if let ClusterCommand::PinLevel { level } = command {
        let level = if let Pin::At(level) = level { Some(*level) } else { None };
        client::run(&mut clerk, requests::pin_level(level), settings)?;
    }
    let overview = clerk.overview().map_err(request_failure)?;
    let found = level_of(&overview).ok_or_else(|| client::unreachable(settings, &overview))?;
    if let ClusterCommand::PinLevel { level: Pin::At(wanted) } = command {
        check_pin(*wanted, &found)?;
    }
    say(|out| match settings.mode {
        Mode::Json | Mode::Jsonl => document(out, &found),
        _ => {
            let Level { level, since, pinned, supported } = &found;
            let pinned =
                pinned.map_or("not pinned".to_owned(), |pinned| format!("pinned at {pinned}"));
            writeln!(
                out,
                "level {level} (needs version {since} or later), {pinned}; all members that \
                 answer support level {supported}"
            )
        }
    })
}

/// Fails if the level has risen above `wanted` just before the pin took effect.
fn check_pin(wanted: u16, found: &Level) -> Result<(), Failure> {
    let level = found.level;
    if wanted < level {
        return Err(Failure::No(format!(
            "too late: the cluster has just risen to level {level}, and is pinned there"
        )));
    }
    Ok(())
}

/// Returns the cluster's level (the version of its operations and formats) as reported by the node
/// with the highest applied index.
fn level_of(overview: &Overview) -> Option<Level> {
    let statuses = || overview.rows.iter().filter_map(|row| row.status());
    let newest = statuses().max_by_key(|status| status.applied_index)?;
    let supported = statuses().map(|status| status.level_max).min()?;
    let cluster = &newest.level;
    Some(Level {
        level: cluster.level,
        since: cluster.version.clone(),
        pinned: cluster.pinned,
        supported,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pinning_fails_if_the_level_has_risen_above_the_pin_meanwhile() {
        let found = Level { level: 6, since: "0.4.0".to_owned(), pinned: Some(6), supported: 6 };
        assert!(matches!(check_pin(5, &found), Err(Failure::No(_))));
        assert!(check_pin(6, &found).is_ok());
    }
}
