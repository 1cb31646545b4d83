//! One turn of the event loop: the order of inputs, ticks and effects. The server and the simulator
//! both run it.

use crate::error::NodeError;
use crate::node::Node;

/// The time since a machine has booted. Unlike the monotonic time of a process, it includes the
/// time in which the machine was suspended, and goes on when the process restarts.
#[derive(Clone, Copy, Debug)]
pub struct Uptime {
    /// The id of this boot, if the system tells it.
    pub boot_id: Option<u64>,
    pub us: u64,
}

/// The surroundings of a node during a turn: sockets and a clock in the server, or events in the
/// simulator.
pub trait Environment {
    type Error: From<NodeError>;

    fn node(&mut self) -> &mut Node;
    /// Returns the monotonic time.
    fn now_us(&self) -> u64;
    /// Returns the wall-clock time since 1970, read at the same moment as `now_us`.
    fn wall_us(&self) -> u64;
    /// Returns the machine's uptime, read at the same moment as `now_us`.
    fn uptime(&self) -> Uptime;
    /// Ticks that have passed since the last call.
    fn take_ticks(&mut self) -> u32;
    /// Passes the messages of peers to the node.
    fn read_peers(&mut self);
    /// Reads everything that peers have sent while this process was paused, or blocked by its
    /// disk. An error ends the turn.
    fn catch_up(&mut self) -> Result<(), Self::Error>;
    /// Passes the requests of clients to the node.
    fn read_clients(&mut self) -> Result<(), Self::Error>;
    /// Returns whether the node has something to send, save, apply or answer, so that `drive` must
    /// be called.
    fn has_work(&mut self) -> bool {
        self.node().has_work()
    }
    /// Calls `Node::drive` once.
    fn drive(&mut self) -> Result<(), NodeError>;
    /// Sends the output of `drive`.
    fn send(&mut self);
    /// Dials, pings and closes connections.
    fn serve_connections(&mut self);
}

/// Runs one turn. The next is due when an input arrives, when the disk has completed a request, at
/// the next tick, or at `Node::next_turn_us`.
///
/// # Errors
///
/// Passes on the errors of `Node::drive`, `Node::maintain` and the environment. The node must then
/// stop.
pub fn turn<E: Environment>(environment: &mut E) -> Result<(), E::Error> {
    let began_us = environment.now_us();
    let wall_ms = read_wall_clock(environment);
    let uptime = environment.uptime();
    let node = environment.node();
    node.pass_time(began_us);
    node.replica.note_clock(wall_ms, uptime, &node.state);
    node.poll_disk()?;
    // Peers first: their messages and the ticks decide who leads, however busy the clients are.
    environment.read_peers();
    let ticks = environment.take_ticks();
    if environment.node().is_gap(ticks) {
        environment.catch_up()?; // otherwise an unread heartbeat could cause an election
    }
    if ticks > 0 {
        let now_us = environment.now_us();
        environment.node().tick(ticks, now_us);
    }
    // Clients get the replies to what is committed now, so that their next writes can join those
    // that wait for a save.
    environment.node().await_clients(true);
    drive_and_send(environment)?;
    environment.read_clients()?;
    environment.node().await_clients(false);
    drive_and_send(environment)?;
    environment.serve_connections();
    let now_us = environment.now_us();
    environment.node().end_turn(now_us - began_us, now_us);
    Ok(environment.node().maintain()?)
}

/// Drives the node until it has no work left and no entry is half applied. For the start and the
/// stop of a process, when there are no inputs. It waits for reads, but not for saves.
///
/// # Errors
///
/// Fails in the same cases as `Node::drive`.
pub fn finish_work(environment: &mut impl Environment) -> Result<(), NodeError> {
    read_wall_clock(environment);
    environment.node().allow_work(usize::MAX);
    loop {
        if environment.has_work() {
            drive_and_send(environment)?;
        } else if !environment.node().read_next_entry()? {
            break;
        }
    }
    let node = environment.node();
    node.allow_work(node.replica.config.bounds.turn_work_max);
    Ok(())
}

fn read_wall_clock(environment: &mut impl Environment) -> u64 {
    let wall_us = environment.wall_us();
    let now_us = environment.now_us();
    let node = environment.node();
    node.replica.read_wall_clock(wall_us, now_us, &node.state)
}

fn drive_and_send(environment: &mut impl Environment) -> Result<(), NodeError> {
    while environment.has_work() {
        environment.drive()?;
        if environment.node().state().is_partial() {
            break; // the entry goes on in the next turn
        }
    }
    environment.send();
    Ok(())
}
