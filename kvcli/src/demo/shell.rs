//! Commands of the demo's shell for its nodes. They begin with `\`. The shell itself is that of
//! `kvcli shell`.

use std::ffi::OsString;
use std::net::SocketAddr;
use std::os::fd::BorrowedFd;
use std::os::unix::process::ExitStatusExt as _;
use std::time::Instant;

use anyhow::{Context as _, bail};
use launcher::spawn;

use super::NODES;
use super::context::{DemoContext, StdoutFailed, say, show};
use super::faults::{self, Fault};
use super::view::View;
use crate::client::interrupts::Interrupted;
use crate::exit::SIGNAL_BASE;

/// The handle through which the demo's shell breaks and repairs nodes.
pub(crate) struct Controls<'a> {
    demo: &'a mut DemoContext,
    /// The address of the demo's HTTP server.
    page: SocketAddr,
    /// The active faults that hit a node while it was the leader, each with the node's index,
    /// oldest first. They let `\resume leader` find the node that `\pause leader` has paused.
    former_leaders: Vec<(usize, Fault)>,
}

/// A parsed backslash command, such as `\kill n1`.
#[derive(Clone, PartialEq, Eq, Debug)]
enum Control {
    Status,
    Log,
    Help,
    Nodes(Verb, String),
    Wrong(String),
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Verb {
    Begin(Fault),
    End(Fault),
}

/// The backslash commands that take a node's name, each with its action and the word that is
/// printed when it is done.
const VERBS: [(&str, Verb, &str); 6] = [
    (r"\kill", Verb::Begin(Fault::Down), "killed"),
    (r"\restart", Verb::End(Fault::Down), "restarted"),
    (r"\pause", Verb::Begin(Fault::Paused), "paused"),
    (r"\resume", Verb::End(Fault::Paused), "resumed"),
    (r"\partition", Verb::Begin(Fault::CutOff), "cut off"),
    (r"\heal", Verb::End(Fault::CutOff), "reconnected"),
];

impl<'a> Controls<'a> {
    pub(crate) const HELP: &'static str = r"
  \status          the nodes: address, pid, role
  \log             the last entries of their logs, side by side
  \kill NAME       SIGKILL to a node; NAME may be `leader`, `follower` or `all`
  \restart NAME    start it again, on the same data
  \pause NAME      SIGSTOP: it keeps its connections, but does not answer
  \resume NAME     SIGCONT
  \partition NAME  cut it off from the other nodes, but not from clients
  \heal [NAME]     connect it again
  \help            these lines; `help` also lists the commands of kvcli";

    pub(super) fn new(demo: &'a mut DemoContext, page: SocketAddr) -> Controls<'a> {
        Controls { demo, page, former_leaders: Vec::new() }
    }

    /// Returns the names of the backslash commands, for tab completion.
    pub(crate) fn commands(&self) -> Vec<String> {
        let verbs = VERBS.map(|(command, ..)| command);
        [r"\status", r"\log", r"\help"].into_iter().chain(verbs).map(str::to_owned).collect()
    }

    /// Returns the names of the nodes, and `leader`, `follower` and `all`, for tab completion.
    pub(crate) fn nodes(&self) -> Vec<String> {
        let names = self.demo.cluster.nodes.iter().map(|node| node.name.as_str());
        names.chain(["leader", "follower", "all"]).map(str::to_owned).collect()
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
        // A node may have been killed from another terminal.
        self.report_error(Ok(()))?;
        let done = self.perform(parse(line));
        self.report_error(done)
    }

    /// Runs a kvcli command on the terminal, and returns its exit code.
    pub(crate) fn kvcli(&mut self, words: &[OsString]) -> anyhow::Result<u8> {
        let mut code = 0;
        let mut command = self.demo.kvcli_command();
        command.args(words).env(faults::VARIABLE, self.page.to_string());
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

    fn perform(&mut self, control: Control) -> anyhow::Result<()> {
        match control {
            Control::Status => show(self.demo.table().as_bytes())?,
            Control::Log => show(cli::table(&View::of(self.demo).logs()?).as_bytes())?,
            Control::Help => say(Controls::HELP.trim_start_matches('\n'))?,
            Control::Nodes(verb, name) => self.act(verb, &name)?,
            Control::Wrong(why) => say(&why)?,
        }
        Ok(())
    }

    /// Begins or ends a fault on the nodes that `name` stands for, waits for the cluster to react,
    /// and prints the outcome.
    fn act(&mut self, verb: Verb, name: &str) -> anyhow::Result<()> {
        let leader = self.demo.leader();
        let nodes = self.find(verb, name, leader)?;
        let started = Instant::now();
        for &at in &nodes {
            apply(self.demo, verb, at)?;
            if let Verb::Begin(fault) = verb
                && leader == Some(at)
            {
                self.former_leaders.push((at, fault));
            }
        }
        self.former_leaders.retain(|(at, fault)| self.demo.has(*at, *fault));
        let outcome = match verb {
            Verb::Begin(_) => await_successor(self.demo, leader, started)?,
            Verb::End(_) => await_return(self.demo, &nodes, started)?,
        };
        let (.., done) = VERBS.iter().find(|(_, it, _)| *it == verb).expect("all are listed");
        let names = Vec::from_iter(nodes.iter().map(|at| &*self.demo.cluster.nodes[*at].name));
        let outcome = outcome.map(|outcome| format!(": {outcome}")).unwrap_or_default();
        Ok(say(&format!("{done} {}{outcome}", names.join(", ")))?)
    }

    /// Resolves `name` (a node's name, `leader`, `follower` or `all`) to the indexes of the nodes
    /// to which `verb` can be applied. Fails with the reason if there are none.
    fn find(&self, verb: Verb, name: &str, leader: Option<usize>) -> anyhow::Result<Vec<usize>> {
        // After `\pause leader`, `\resume leader` means the same node, and not its successor.
        let former = self.former_leaders.iter().rfind(|(_, fault)| verb == Verb::End(*fault));
        let mut nodes = match name {
            "all" => Vec::from_iter(0..NODES),
            "leader" => {
                let leader = former.map(|(at, _)| *at).or(leader);
                vec![leader.context(r"there is no leader now; \status lists the nodes")?]
            }
            "follower" => {
                let follower = self.follower(verb, leader);
                vec![follower.context(r"there is no follower now; \status lists the nodes")?]
            }
            name => vec![self.demo.cluster.find(name)?],
        };
        let reasons = Vec::from_iter(nodes.iter().filter_map(|at| obstacle(self.demo, verb, *at)));
        nodes.retain(|at| obstacle(self.demo, verb, *at).is_none());
        if nodes.is_empty() {
            bail!(reasons.join("; "));
        }
        Ok(nodes)
    }

    /// Chooses the node that the word `follower` means in a command. If `verb` ends a fault, a node
    /// that got this fault as a follower is preferred. Otherwise it is the first node that has no
    /// fault and is not the leader.
    fn follower(&self, verb: Verb, leader: Option<usize>) -> Option<usize> {
        let was_hit = |at: &usize| match verb {
            Verb::Begin(_) => false,
            Verb::End(fault) => {
                self.demo.has(*at, fault) && !self.former_leaders.contains(&(*at, fault))
            }
        };
        let follows = |at: &usize| Some(*at) != leader && self.demo.is_sound(*at);
        (0..NODES).find(was_hit).or_else(|| (0..NODES).find(follows))
    }
}

fn parse(line: &str) -> Control {
    let line = line.trim();
    let words: Vec<&str> = line.split_whitespace().collect();
    let verb = VERBS.iter().find(|(command, ..)| Some(command) == words.first());
    match (verb, &words[..]) {
        (_, [r"\status"]) => Control::Status,
        (_, [r"\log"]) => Control::Log,
        (_, [r"\help" | r"\?"]) => Control::Help,
        (_, [command @ (r"\status" | r"\log" | r"\help"), ..]) => {
            Control::Wrong(format!("{command} takes no argument"))
        }
        (Some((_, verb, _)), [r"\heal"]) => Control::Nodes(*verb, "all".to_owned()),
        (Some((_, verb, _)), [_, name]) => Control::Nodes(*verb, (*name).to_owned()),
        (Some((command, ..)), _) => Control::Wrong(format!(
            "{command} needs the name of one node, `leader`, `follower` or `all`"
        )),
        (None, _) => Control::Wrong(format!(r"{line}: not a command here; \help lists them")),
    }
}

/// Returns why `verb` cannot be applied to node `at`, such as "n1 is paused already", or `None` if
/// it can.
fn obstacle(demo: &DemoContext, verb: Verb, at: usize) -> Option<String> {
    let name = &demo.cluster.nodes[at].name;
    match verb {
        Verb::End(Fault::Down) => None, // a node that runs is killed first
        Verb::Begin(Fault::Down | Fault::Paused) | Verb::End(Fault::Paused)
            if demo.has(at, Fault::Down) =>
        {
            Some(describe(name, Fault::Down))
        }
        Verb::Begin(fault) => {
            demo.has(at, fault).then(|| format!("{name} is {} already", fault.state()))
        }
        Verb::End(fault) => {
            (!demo.has(at, fault)).then(|| format!("{name} is not {}", fault.state()))
        }
    }
}

/// Describes a node's fault and the command that ends it, as in `n1 is down: \restart n1`.
fn describe(name: &str, fault: Fault) -> String {
    format!("{name} is {}: {}", fault.state(), fault.cure(name))
}

fn apply(demo: &mut DemoContext, verb: Verb, at: usize) -> anyhow::Result<()> {
    let node = &mut demo.cluster.nodes[at];
    match verb {
        Verb::Begin(Fault::Down) => _ = node.kill()?,
        Verb::End(Fault::Down) => demo.cluster.restart(at)?,
        Verb::Begin(Fault::Paused) => node.pause()?,
        Verb::End(Fault::Paused) => node.resume()?,
        Verb::Begin(Fault::CutOff) => demo.faults.set(&node.name, Fault::CutOff, true),
        Verb::End(Fault::CutOff) => demo.faults.set(&node.name, Fault::CutOff, false),
    }
    // Killing or restarting a node ends its pause, too.
    demo.faults.set(&demo.cluster.nodes[at].name, Fault::Paused, demo.has(at, Fault::Paused));
    Ok(())
}

/// Waits for a new leader if a fault has hit the old `leader`. Returns a message that names the new
/// leader or says that the majority is lost, or `None` if there was no leader to replace.
fn await_successor(
    demo: &mut DemoContext,
    leader: Option<usize>,
    started: Instant,
) -> anyhow::Result<Option<String>> {
    if !demo.has_quorum() {
        let stuck = "without a majority nothing is acknowledged until another node is back";
        return Ok(Some(stuck.to_owned()));
    }
    if leader.is_none_or(|leader| demo.is_sound(leader)) {
        return Ok(None);
    }
    let successor = demo.wait_leader()?;
    let successor = &demo.cluster.nodes[successor].name;
    Ok(Some(format!("{successor} leads after {} ms", started.elapsed().as_millis())))
}

/// Waits until `nodes` have caught up after the end of a fault, and returns a message with the time
/// since `started`. If another fault or the lack of a majority prevents that, the message says so.
fn await_return(
    demo: &mut DemoContext,
    nodes: &[usize],
    started: Instant,
) -> anyhow::Result<Option<String>> {
    for &at in nodes {
        if let Some(fault) = Fault::ALL.into_iter().find(|fault| demo.has(at, *fault)) {
            return Ok(Some(format!("but {}", describe(&demo.cluster.nodes[at].name, fault))));
        }
    }
    if !demo.has_quorum() {
        return Ok(Some("still without a majority".to_owned()));
    }
    for &at in nodes {
        demo.wait_caught_up(at)?;
    }
    let subject = if nodes.len() == 1 { "it has" } else { "they have" };
    Ok(Some(format!("{subject} caught up after {} ms", started.elapsed().as_millis())))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn backslash_commands_are_parsed_with_their_node_name() {
        assert_eq!(parse(r"\status"), Control::Status);
        for (line, verb, name) in [
            (r"\kill leader", Verb::Begin(Fault::Down), "leader"),
            (r"  \restart  n1 ", Verb::End(Fault::Down), "n1"),
            (r"\pause all", Verb::Begin(Fault::Paused), "all"),
            (r"\resume n2", Verb::End(Fault::Paused), "n2"),
            (r"\partition n3", Verb::Begin(Fault::CutOff), "n3"),
            (r"\heal", Verb::End(Fault::CutOff), "all"),
        ] {
            assert_eq!(parse(line), Control::Nodes(verb, name.to_owned()));
        }
    }

    #[test]
    fn invalid_commands_are_refused_with_a_reason() {
        for (line, why) in [
            (r"\kill", r"\kill needs the name of one node, `leader`, `follower` or `all`"),
            (r"\kill n1 n2", r"\kill needs the name of one node, `leader`, `follower` or `all`"),
            (r"\log n1", r"\log takes no argument"),
            (r"\explode", r"\explode: not a command here; \help lists them"),
        ] {
            assert_eq!(parse(line), Control::Wrong(why.to_owned()));
        }
    }
}
