//! A cluster of kvraft, and its protocol. It uses `wire`, not `clerk`: the generator shares the
//! processor with the nodes, so it must be cheap.

use std::cell::RefCell;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow, bail};
use launcher::Node;
use tempfile::TempDir;
use wire::{
    CallId, Condition, FrameBuffer, Hello, NodeStatus, Op, Query, Reply, Request, RoleName,
    SessionId, TxnBuilder, Write, WriteOutcome, Written,
};

use crate::load::{Call, Figures, Plan};
use crate::pipeline::{self, Connection, Protocol};
use crate::point::{Operation, Point};
use crate::process::{resident_mib_max, wait_for, wait_in_steps};
use crate::slow_turns;

pub(crate) struct Kvraft {
    pub(crate) launcher: launcher::Cluster,
    session_ids: RefCell<fastrand::Rng>,
    _dir: TempDir,
}

impl Kvraft {
    pub(crate) fn start(
        programs: &Path,
        count: usize,
        configure: impl Fn(&mut Node),
    ) -> Result<Kvraft> {
        let (kvnode, dir) = (programs.join("kvnode"), TempDir::with_prefix("bench-kvraft-")?);
        let mut launcher = launcher::Cluster::on_free_ports(&kvnode, dir.path(), count)?;
        launcher.nodes.iter_mut().for_each(configure);
        launcher.init_all()?;
        launcher.start_all()?;
        Ok(Kvraft { launcher, session_ids: RefCell::new(fastrand::Rng::with_seed(1)), _dir: dir })
    }

    pub(crate) async fn run(&self, point: Point, plan: Plan) -> Result<Figures> {
        let leader = self.leader().await?;
        let mut connections = Vec::new();
        for _ in 0..point.connections {
            let session = SessionId(self.session_ids.borrow_mut().u128(..));
            let first_call =
                CallId { session, birth_index: leader.applied_index, seq: 1, first_unanswered: 1 };
            connections
                .push((connect(&leader.client_addr)?, Session { first_call, command: Vec::new() }));
        }
        let figures = pipeline::run(point, plan, connections).await?;
        if figures.errors > 0 {
            self.launcher
                .nodes
                .iter()
                .for_each(|node| eprintln!("the log of {}:{}", node.name, node.log_end(5)));
        }
        // Under callgrind the metrics would add to the count of instructions.
        if slow_turns::has_stall(&figures) && self.launcher.nodes[0].wrapper.is_empty() {
            self.show_slowest_turns(figures.latency_us.max(), &leader);
        }
        Ok(figures)
    }

    fn show_slowest_turns(&self, call_us: u64, leader: &NodeStatus) {
        eprintln!("a call took {} ms. The slowest turns of the last two minutes:", call_us / 1000);
        for node in &self.launcher.nodes {
            let role = if node.client_addr == leader.client_addr { "leader" } else { "follower" };
            let steps = slow_turns::slowest(node.http_addr.as_ref().expect("it serves HTTP"))
                .unwrap_or_else(|error| format!("unknown: {error:#}"));
            eprintln!("  {} {role}: {steps}", node.name);
        }
    }

    /// Waits for a leader that serves. Fails if any node is down, because the others would be
    /// faster without it.
    pub(crate) async fn leader(&self) -> Result<NodeStatus> {
        wait_for(async || {
            let mut all = Vec::new();
            for node in &self.launcher.nodes {
                all.push(status(&node.client_addr).with_context(|| {
                    format!("{} does not answer:{}", node.name, node.log_end(5))
                })?);
            }
            all.into_iter()
                .find(|status| status.role == RoleName::Leader && status.formed)
                .context("kvraft has no leader")
        })
        .await
    }

    /// Kills a follower and starts it again. Returns the time from its start until it has answered
    /// a linearizable get.
    pub(crate) async fn restart_follower(&mut self) -> Result<Duration> {
        let leader = self.leader().await?;
        let node = self
            .launcher
            .nodes
            .iter_mut()
            .find(|node| node.client_addr != leader.client_addr)
            .context("no follower")?;
        node.kill()?;
        let started = Instant::now();
        node.start(node.run_command(), launcher::spawn)?;
        let get = async || match call(&node.client_addr, &Request::Read(Query::get(b"key")))? {
            Reply::Records { .. } => Ok(started.elapsed()),
            other => bail!("{other:?}"),
        };
        wait_in_steps(Duration::from_millis(5), get)
            .await
            .with_context(|| format!("{} does not serve:{}", node.name, node.log_end(5)))
    }

    /// The longest log and snapshots that any node has now. Files that vanish meanwhile do not
    /// count.
    pub(crate) fn disk_mib_max(&self) -> u64 {
        let bytes = |node: &Node| -> u64 {
            let files = ["log", "snapshot"]
                .into_iter()
                .flat_map(|dir| std::fs::read_dir(node.data_dir.join(dir)))
                .flatten();
            files.filter_map(|file| Some(file.ok()?.metadata().ok()?.len())).sum()
        };
        self.launcher.nodes.iter().map(bytes).max().unwrap_or(0) >> 20
    }

    /// The most resident memory that any node has had.
    pub(crate) fn resident_mib_max(&self) -> Result<u64> {
        self.launcher
            .nodes
            .iter()
            .filter_map(Node::pid)
            .try_fold(0, |max, pid| Ok(resident_mib_max(pid)?.max(max)))
    }
}

fn connect(address: &str) -> Result<Connection> {
    let mut connection = Connection::open(address)?;
    wire::encode_hello(&Hello::Client { cluster_id: None, token: None }, &mut connection.output);
    loop {
        connection.exchange()?;
        if let Some(frame) = connection.input.next()? {
            wire::decode_welcome(frame)?.map_err(|refused| anyhow!("{refused:?}"))?;
            return Ok(connection);
        }
    }
}

/// One request on a connection of its own.
fn call(address: &str, request: &Request<'_>) -> Result<Reply> {
    let mut connection = connect(address)?;
    wire::encode_request(1, request, &mut connection.output);
    loop {
        connection.exchange()?;
        if let Some(frame) = connection.input.next()? {
            return Ok(wire::decode_reply(frame)?.1);
        }
    }
}

fn status(address: &str) -> Result<NodeStatus> {
    match call(address, &Request::Status)? {
        Reply::Status(status) => Ok(*status),
        other => bail!("{other:?}"),
    }
}

struct Session {
    first_call: CallId,
    /// Memory for encoding a write.
    command: Vec<u8>,
}

impl Protocol for Session {
    fn encode(
        &mut self,
        operation: Operation,
        call: &Call<'_>,
        id: u64,
        first_unanswered: u64,
        out: &mut Vec<u8>,
    ) {
        let (key, value) = (&call.key(0), call.value);
        let mut transaction = TxnBuilder::default();
        let built;
        let op = match operation {
            Operation::Get => {
                return wire::encode_request(id, &Request::Read(Query::get(key)), out);
            }
            Operation::Put => Op::put(key, value),
            Operation::Transaction => {
                for key in [key, &call.key(1)] {
                    transaction.check(key, Condition::Present);
                    transaction.write(key, Write::put(value));
                }
                built = transaction.build();
                built.borrow().expect("it is valid")
            }
        };
        self.command.clear();
        wire::encode_write(
            &CallId { seq: id, first_unanswered, ..self.first_call },
            &op,
            &mut self.command,
        );
        wire::encode_request(id, &Request::Write { command: &self.command }, out);
    }

    fn decode(&mut self, input: &mut FrameBuffer) -> Result<Option<(u64, Result<()>)>> {
        let Some(frame) = input.next()? else { return Ok(None) };
        // `decode_reply` would copy the value. This is `Reply::Records` (2), its position, no age
        // (0), and one record: see docs/reference/protocol.md.
        if let Some((id, [2, _, _, _, _, _, _, _, _, 0, 1, ..])) = frame.body.split_first_chunk() {
            return Ok(Some((u64::from_le_bytes(*id), Ok(()))));
        }
        Ok(Some(match wire::decode_reply(frame)? {
            (
                id,
                Reply::Written(Written {
                    outcome: WriteOutcome::Stored { .. } | WriteOutcome::Decided { .. },
                    ..
                }),
            ) => (id, Ok(())),
            (id, other) => (id, Err(anyhow!("{other:?}"))),
        }))
    }
}
