//! The demo's nodes as `\log` and the status page show them: their faults, and the ends of their
//! logs.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::process::{Child, Stdio};

use anyhow::Context as _;

use super::context::{DemoContext, status_clerk};
use super::faults::{Advice, Fault, Faults};
use super::relay::is_listening;

/// The number of most recent log entries that `\log` and the status page show.
const ENTRIES_SHOWN: u64 = 10;
/// The maximum number of characters shown of a log entry, so that three logs fit into 80 columns.
const ENTRY_LEN_MAX: usize = 22;

/// A handle with which any thread can read the faults and the logs of the demo's nodes.
#[derive(Clone, Default)]
pub(super) struct View {
    pub(super) nodes: Vec<ViewedNode>,
    kvnode: PathBuf,
    faults: Faults,
}

#[derive(Clone)]
pub(super) struct ViewedNode {
    name: String,
    client_addr: String,
    pub(super) http_addr: String,
    data_dir: PathBuf,
}

impl View {
    pub(super) fn of(demo: &DemoContext) -> View {
        let nodes = demo.cluster.nodes.iter().map(|node| ViewedNode {
            name: node.name.clone(),
            client_addr: node.client_addr.clone(),
            http_addr: node.http_addr.clone().unwrap_or_default(),
            data_dir: node.data_dir.clone(),
        });
        let kvnode = demo.cluster.nodes[0].kvnode.clone();
        View { nodes: nodes.collect(), kvnode, faults: demo.faults.clone() }
    }

    /// Returns the present faults, each with the command that ends it.
    pub(super) fn advice(&self) -> Vec<Advice> {
        let mut advice = Vec::new();
        for ViewedNode { name, client_addr, .. } in &self.nodes {
            // The shell does not know yet of a node that was killed from another terminal.
            let has = |fault: &Fault| match fault {
                Fault::Down => !client_addr.parse().is_ok_and(is_listening),
                other => self.faults.has(name, *other),
            };
            let faults = Fault::ALL.into_iter().filter(has);
            advice.extend(faults.map(|fault| Advice::new(name, client_addr, fault)));
        }
        advice
    }

    /// Returns a table with the last entries of the logs, in a column for each node. They are read
    /// from the nodes' files, so a node that is down has a column, too.
    pub(super) fn logs(&self) -> anyhow::Result<Vec<Vec<String>>> {
        let logs = self.nodes.iter().map(|node| self.log(node)).collect::<Result<Vec<_>, _>>()?;
        let ends = Vec::from_iter(logs.iter().map(|log| log.keys().last().copied().unwrap_or(0)));
        let end = ends.iter().copied().max().unwrap_or(0);
        let mut rows = vec![row("index", self.nodes.iter().map(|node| Some(&node.name)))];
        for index in end.saturating_sub(ENTRIES_SHOWN) + 1..=end {
            rows.push(row(&index.to_string(), logs.iter().map(|log| log.get(&index))));
        }
        rows.push(row("last", ends.iter().map(Some)));
        let mut clerk = status_clerk(self.nodes.iter().map(|node| &node.client_addr))?;
        let commits = self.nodes.iter().map(|node| {
            let is_paused = self.faults.has(&node.name, Fault::Paused);
            let status = if is_paused { None } else { clerk.status(&node.client_addr).ok() };
            status.map(|status| status.commit_index.0)
        });
        rows.push(row("commit", commits));
        Ok(rows)
    }

    fn log(&self, node: &ViewedNode) -> anyhow::Result<BTreeMap<u64, String>> {
        let mut dump = launcher::command(&self.kvnode);
        dump.arg("dump").arg(&node.data_dir);
        dump.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::null());
        // Its exit code is ignored, because a write that is under way can look like damage.
        let output = launcher::spawn(dump).and_then(Child::wait_with_output);
        let output = output.with_context(|| format!("cannot run {}", self.kvnode.display()))?;
        Ok(parse_dump(&String::from_utf8_lossy(&output.stdout)))
    }
}

fn row(title: &str, cells: impl Iterator<Item = Option<impl ToString>>) -> Vec<String> {
    let cells = cells.map(|cell| cell.map_or("-".to_owned(), |cell| cell.to_string()));
    [title.to_owned()].into_iter().chain(cells).collect()
}

/// Parses the output of `kvnode dump` into a map from log index to a short description of the
/// entry, such as `t3 put colour`.
fn parse_dump(dump: &str) -> BTreeMap<u64, String> {
    let mut log = BTreeMap::new();
    for (index, entry) in dump.lines().filter_map(parse_entry) {
        // The files keep entries that a leader has overwritten, followed by their replacements.
        log.split_off(&index);
        log.insert(index, entry);
    }
    log
}

/// Shortens a line such as `i7/t3 120ms put key=colour value(4) session ...` to `t3 put colour`,
/// and returns that with the index.
fn parse_entry(line: &str) -> Option<(u64, String)> {
    let mut words = line.trim_start().splitn(3, ' ');
    let (index, term) = words.next()?.strip_prefix('i')?.split_once('/')?;
    let command = words.nth(1)?;
    let command = match command.strip_prefix("announce ") {
        Some(node) => format!("{} started", node.split(' ').next()?),
        None => command.split(" session ").next()?.split(" value(").next()?.replacen("key=", "", 1),
    };
    Some((index.parse().ok()?, format!("{term} {command}").chars().take(ENTRY_LEN_MAX).collect()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parsing_a_log_dump_drops_entries_that_a_later_leader_has_overwritten() {
        let dump = "identity: n1, node 1 of cluster 5, disk 7
            batch at 4096, 90 bytes: t1 commit i6, 3 entries from i7
              i7/t1 10ms announce n1 disk 7 clients at here
              i8/t1 11ms put key=lost value(1) session 01 seq 1 born i7
              i9/t1 12ms put key=lost value(1) session 01 seq 2 born i7
              i8/t2 13ms append key=colour value(4) session 02 seq 1 born i7";
        let log = Vec::from_iter(parse_dump(dump));
        assert_eq!(log, [(7, "t1 n1 started".into()), (8, "t2 append colour".into())]);
    }
}
