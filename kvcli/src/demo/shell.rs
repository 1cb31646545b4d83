//! Commands of the demo's shell for its nodes. They begin with `\`. The shell itself is that of
//! `kvcli shell`.

use std::ffi::OsString;
use std::os::fd::BorrowedFd;
use std::os::unix::process::ExitStatusExt as _;
use std::time::Instant;

use launcher::{ProcessState, spawn};

use super::context::{DemoContext, StdoutFailed, say, show};
use crate::client::interrupts::Interrupted;
use crate::exit::SIGNAL_BASE;

/// The handle through which the demo's shell kills, restarts and pauses nodes.
pub(crate) struct Controls<'a> {
    pub(super) demo: &'a mut DemoContext,
}

/// A parsed backslash command, such as `\kill n1`.
#[derive(Clone, PartialEq, Eq, Debug)]
enum Control {
    Status,
    Node(Verb, String),
    Wrong(String),
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Verb {
    Kill,
    Restart,
    Pause,
    Resume,
}

impl Controls<'_> {
    pub(crate) const HELP: &'static str = r"
  \status          the nodes: address, pid, role
  \kill NAME       SIGKILL to a node; NAME may be `leader`
  \restart NAME    start it again, on the same data
  \pause NAME      SIGSTOP: it keeps its connections, but does not answer
  \resume NAME     SIGCONT";

    /// Returns the names of the backslash commands, for tab completion.
    pub(crate) fn commands(&self) -> Vec<String> {
        [r"\status", r"\kill", r"\restart", r"\pause", r"\resume"].map(str::to_owned).into()
    }

    /// Returns the names of the nodes and the word `leader`, for tab completion.
    pub(crate) fn nodes(&self) -> Vec<String> {
        self.demo
            .cluster
            .nodes
            .iter()
            .map(|node| node.name.clone())
            .chain(["leader".to_owned()])
            .collect()
    }

    /// Returns the client addresses of the nodes.
    pub(crate) fn endpoints(&self) -> Vec<String> {
        self.demo.cluster.nodes.iter().map(|node| node.client_addr.clone()).collect()
    }

    /// Waits until the descriptor is readable. Fails after a signal that ends the demo.
    pub(crate) fn wait_readable(&self, descriptor: BorrowedFd<'_>) -> anyhow::Result<()> {
        Ok(self.demo.interrupts.wait_readable(descriptor)?)
    }

    /// Runs a command that begins with `\`. An error ends the demo.
    pub(crate) fn run(&mut self, line: &str) -> anyhow::Result<()> {
        let done = match parse(line) {
            Control::Status => {
                let table = self.demo.table();
                show(table.as_bytes()).map_err(Into::into)
            }
            Control::Node(verb, name) => act(self.demo, verb, &name),
            Control::Wrong(why) => say(&why).map_err(Into::into),
        };
        self.report_error(done)
    }

    /// Runs a kvcli command on the terminal, and returns its exit code.
    pub(crate) fn kvcli(&mut self, words: &[OsString]) -> anyhow::Result<u8> {
        let mut code = 0;
        let mut command = self.demo.kvcli_command();
        command.args(words);
        let done = spawn(command).map_err(Into::into).and_then(|mut child| {
            let status = self.demo.wait_foreground(&mut child)?;
            let number = status
                .code()
                .unwrap_or_else(|| i32::from(SIGNAL_BASE) + status.signal().unwrap_or_default());
            code = u8::try_from(number).unwrap_or(u8::MAX);
            Ok(())
        });
        self.report_error(done)?;
        Ok(code)
    }

    /// Prints the error of a command, so that the shell can continue. Only an interrupt or a
    /// failure of standard output is returned.
    fn report_error(&mut self, done: anyhow::Result<()>) -> anyhow::Result<()> {
        // Also report a node that has ended by itself.
        match done.and_then(|()| Ok(self.demo.cluster.check_running()?)) {
            Err(error) if error.is::<Interrupted>() || error.is::<StdoutFailed>() => Err(error),
            Err(error) => Ok(say(&error.to_string())?),
            Ok(()) => Ok(()),
        }
    }
}

fn parse(line: &str) -> Control {
    let line = line.trim();
    let words: Vec<&str> = line.split_whitespace().collect();
    let verb = match words[..] {
        [r"\status"] => return Control::Status,
        [r"\kill", ..] => Verb::Kill,
        [r"\restart", ..] => Verb::Restart,
        [r"\pause", ..] => Verb::Pause,
        [r"\resume", ..] => Verb::Resume,
        _ => return Control::Wrong(format!("{line}: not a command here; help lists them")),
    };
    match words[1..] {
        [name] => Control::Node(verb, name.to_owned()),
        _ => Control::Wrong(format!("{} needs the name of one node", words[0])),
    }
}

fn act(demo: &mut DemoContext, verb: Verb, name: &str) -> anyhow::Result<()> {
    let leader = demo.leader();
    let at = match name {
        "leader" => leader.ok_or_else(|| anyhow::anyhow!("there is no leader now"))?,
        name => demo.cluster.find(name)?,
    };
    let name = demo.cluster.nodes[at].name.clone();
    let state = demo.cluster.nodes[at].state();
    let started = Instant::now();
    match (verb, state) {
        (Verb::Kill | Verb::Pause | Verb::Resume, ProcessState::Down) => {
            Ok(say(&format!("{name} is down: \\restart {name}"))?)
        }
        (Verb::Pause, ProcessState::Paused) => Ok(say(&format!("{name} is paused already"))?),
        (Verb::Resume, ProcessState::Running) => Ok(say(&format!("{name} is not paused"))?),
        (Verb::Kill, _) => {
            demo.cluster.nodes[at].kill()?;
            report_stopped(demo, "killed", &name, leader == Some(at), started)
        }
        (Verb::Pause, _) => {
            demo.cluster.nodes[at].pause()?;
            report_stopped(demo, "paused", &name, leader == Some(at), started)
        }
        (Verb::Restart, _) => {
            demo.cluster.restart(at)?;
            report_running_again(demo, "restarted", &name, at, started)
        }
        (Verb::Resume, _) => {
            demo.cluster.nodes[at].resume()?;
            report_running_again(demo, "resumed", &name, at, started)
        }
    }
}

/// Reports that a node was killed or paused. If it was the leader, also waits for a new one and
/// prints how long that took.
fn report_stopped(
    demo: &mut DemoContext,
    what: &str,
    name: &str,
    was_leader: bool,
    started: Instant,
) -> anyhow::Result<()> {
    if !demo.has_quorum() {
        return Ok(say(&format!(
            "{what} {name}: without a majority nothing is acknowledged until another node is back"
        ))?);
    }
    if !was_leader {
        return Ok(say(&format!("{what} {name}"))?);
    }
    let successor = demo.wait_leader()?;
    let successor = &demo.cluster.nodes[successor].name;
    Ok(say(&format!(
        "{what} {name}: {successor} leads after {} ms",
        started.elapsed().as_millis()
    ))?)
}

/// Reports that a node was restarted or resumed, and how long it took to catch up.
fn report_running_again(
    demo: &mut DemoContext,
    what: &str,
    name: &str,
    at: usize,
    started: Instant,
) -> anyhow::Result<()> {
    if !demo.has_quorum() {
        return Ok(say(&format!("{what} {name}: still without a majority"))?);
    }
    demo.wait_caught_up(at)?;
    Ok(say(&format!("{what} {name}: it has caught up after {} ms", started.elapsed().as_millis()))?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn backslash_commands_are_parsed_with_their_node_name() {
        assert_eq!(parse(r"\status"), Control::Status);
        assert_eq!(parse(r"\kill leader"), Control::Node(Verb::Kill, "leader".to_owned()));
        assert_eq!(parse(r"  \restart  n1 "), Control::Node(Verb::Restart, "n1".to_owned()));
        assert_eq!(parse(r"\pause n2"), Control::Node(Verb::Pause, "n2".to_owned()));
        assert_eq!(parse(r"\resume n2"), Control::Node(Verb::Resume, "n2".to_owned()));
    }

    #[test]
    fn invalid_commands_are_refused_with_a_reason() {
        assert_eq!(parse(r"\kill"), Control::Wrong(r"\kill needs the name of one node".to_owned()));
        assert_eq!(
            parse(r"\kill n1 n2"),
            Control::Wrong(r"\kill needs the name of one node".to_owned())
        );
        assert_eq!(
            parse(r"\explode"),
            Control::Wrong(r"\explode: not a command here; help lists them".to_owned())
        );
    }
}
