//! The steps of a turn in the simulator. Their order is the server's own: `node::turn`.

use node::NodeError;
use node::turn::{Environment, finish_work, turn};

use crate::checks::Checker;
use crate::faults::effects::Effect;
use crate::machine::clock::Clock;
use crate::machine::disk::{Process, WatchedDisk};
use crate::machine::outgoing::Outgoing;
use crate::report::Report;
use crate::report::failure::{self, FailureKind};

/// The number of calls of `drive` within one iteration of a node's event loop after which the node
/// counts as stuck in an endless loop. A healthy node makes far fewer, because the work per
/// iteration is limited.
const PASSES_MAX: u32 = 100_000;

/// Where an input comes from.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Source {
    Peer,
    Client,
}

/// The reason why the simulator runs an iteration (a turn) of a node's event loop.
pub(crate) enum TurnKind<'a> {
    /// The node's process has just started.
    Start,
    Input(Source, &'a mut dyn FnMut(&mut Process)),
    /// A tick or a deadline is due, or a pause has ended.
    Timer,
    /// The node goes on with the clients' part of a turn, so no tick is counted.
    Continued,
}

/// The simulated environment of a node during one event loop turn.
pub(crate) struct Simulated<'a, 'k> {
    pub(crate) process: &'a mut Process,
    pub(crate) kind: TurnKind<'k>,
    /// The virtual time of the simulation, without the drift of the node's clock.
    pub(crate) now_us: u64,
    pub(crate) clock: &'a mut Clock,
    pub(crate) disk: &'a WatchedDisk,
    pub(crate) outgoing: Outgoing<'a>,
    pub(crate) checker: &'a mut Checker,
    pub(crate) report: &'a mut Report,
    /// How often conflicting entries were removed from the log.
    pub(crate) truncations: u64,
    /// Whether the node has had an input since the last check.
    pub(crate) is_unchecked: bool,
    /// How often `drive` was called in this event loop turn.
    pub(crate) passes: u32,
}

impl Simulated<'_, '_> {
    pub(crate) fn run(&mut self) -> Result<(), NodeError> {
        if matches!(self.kind, TurnKind::Start) {
            finish_work(self)?;
        }
        let result = turn(self);
        if result.is_ok() && (self.is_unchecked || !self.checker.is_unchanged(self.process)) {
            self.check();
        }
        result
    }

    fn read(&mut self, from: Source) {
        if let TurnKind::Input(source, input) = &mut self.kind
            && *source == from
        {
            input(self.process);
            self.is_unchecked = true;
        }
    }

    fn check(&mut self) {
        self.is_unchecked = false;
        self.truncations += u64::from(self.checker.check_node(self.process, self.disk));
    }
}

impl Environment for Simulated<'_, '_> {
    type Error = NodeError;

    fn node(&mut self) -> &mut Process {
        self.process
    }

    fn now_us(&self) -> u64 {
        self.clock.micros(self.now_us)
    }

    fn wall_us(&self) -> u64 {
        self.clock.wall_us(self.now_us)
    }

    fn uptime(&self) -> node::turn::Uptime {
        self.clock.uptime(self.now_us)
    }

    fn take_ticks(&mut self) -> u32 {
        if matches!(self.kind, TurnKind::Continued) {
            return 0;
        }
        let ticks = self.clock.take_ticks(self.now_us);
        let runs_out = |(counted, timeout)| timeout <= counted + u64::from(ticks);
        let is_held =
            self.clock.is_held && self.process.raft().election_timer().is_some_and(runs_out);
        if is_held { 0 } else { ticks }
    }

    fn read_peers(&mut self) {
        self.read(Source::Peer);
    }

    /// Counts a long gap between two iterations of the event loop in the report. There is nothing
    /// to catch up on, because the simulator delivers the messages that arrived during a pause as
    /// soon as it ends.
    fn catch_up(&mut self) -> Result<(), NodeError> {
        self.report.effects[Effect::LongGap] += 1;
        Ok(())
    }

    fn read_clients(&mut self) -> Result<(), NodeError> {
        self.read(Source::Client);
        Ok(())
    }

    fn drive(&mut self) -> Result<(), NodeError> {
        self.passes += 1;
        if self.passes > PASSES_MAX {
            let node = self.process.raft().id();
            let detail = format!("{node} still has work after {PASSES_MAX} passes of one turn");
            failure::fail_run(FailureKind::Liveness, "every turn must end", detail);
        }
        let driven = self.process.drive(&mut self.outgoing);
        self.check(); // also if the process ends now: its messages have left already
        self.report.effects[Effect::HalfApplied] += u64::from(self.process.state().is_partial());
        driven
    }

    /// Does nothing, because the simulator sends the collected messages after the event loop turn.
    fn send(&mut self) {}

    /// Does nothing, because simulated connections have their own events, between turns.
    fn serve_connections(&mut self) {}
}
