//! Proxies in front of the nodes, which can lose replies and delay requests. Tests need them to see
//! how nodes handle a request whose reply is lost, or whose client has already gone: only a proxy
//! can lose or delay exactly those.

use std::io::{Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

use wire::limits::FRAME_BODY_LEN_MAX;
use wire::{FrameBuffer, Kind, Reply};

use crate::wait::{WAIT_MAX, wait_until};
use crate::{Cluster, CommandOutput, raw, unique};

/// One proxy for every node of a cluster. The nodes announce the proxies' addresses as their own,
/// so clients never learn the real ones.
pub struct Proxies {
    /// The addresses of all proxies, as a value for `--endpoints`.
    pub endpoints: String,
    traffic: Arc<Traffic>,
}

#[derive(Default)]
struct Traffic {
    loses: AtomicBool,
    lost: AtomicU64,
    /// The number of replies from nodes, including lost ones.
    replies: AtomicU64,
    holds: AtomicBool,
    /// Delayed requests, with their connections.
    held: Mutex<Vec<(TcpStream, Vec<u8>)>>,
}

impl Proxies {
    /// Creates the proxies for a cluster whose nodes have not been started yet. They end with the
    /// test program.
    ///
    /// # Panics
    ///
    /// Panics if no free address is found.
    pub fn to(cluster: &mut Cluster) -> Proxies {
        let traffic = Arc::new(Traffic::default());
        let proxies = cluster.nodes.iter_mut().map(|node| {
            // Another test program may take an address after we have checked that it is free.
            let listener = (0..10)
                .find_map(|_| TcpListener::bind((unique::loopback(), unique::CLIENT_PORT)).ok())
                .expect("a free address");
            let address = listener.local_addr().expect("an address").to_string();
            node.run_args.extend(["--advertise-client".to_owned(), address.clone()]);
            open(listener, node.client_addr.clone(), &traffic);
            address
        });
        let endpoints = proxies.collect::<Vec<_>>().join(",");
        Proxies { endpoints, traffic }
    }

    /// Begins or ends the loss of replies. Handshakes and redirects to another node still pass, so
    /// that requests reach the leader.
    pub fn lose_replies(&self, lose: bool) {
        self.traffic.loses.store(lose, Ordering::SeqCst);
    }

    /// Runs a write whose reply is lost, so that its outcome is unknown. If a stalled machine did
    /// not even send it in time, it was not done, and is repeated.
    ///
    /// # Panics
    ///
    /// Panics if the command exits with another code than 3 or 4, or never with 4.
    pub fn with_lost_reply(&self, write: impl Fn() -> CommandOutput) -> CommandOutput {
        self.lose_replies(true);
        let ran = CommandOutput::until(4, &[], &[3], write);
        self.lose_replies(false);
        ran
    }

    /// Returns the number of lost replies.
    pub fn lost(&self) -> u64 {
        self.traffic.lost.load(Ordering::SeqCst)
    }

    /// Begins or ends the delay of requests. Requests that were delayed earlier and not delivered
    /// are lost.
    ///
    /// # Panics
    ///
    /// Panics if a proxy's thread has panicked while it stored a request.
    pub fn hold_requests(&self, hold: bool) {
        if hold {
            self.traffic.held.lock().expect("nobody panics with it").clear();
        }
        self.traffic.holds.store(hold, Ordering::SeqCst);
    }

    /// Delivers the delayed requests, even if their clients have gone. Returns their number, when
    /// the nodes have answered as many requests.
    ///
    /// # Panics
    ///
    /// Panics if a node has closed the connection, or does not reply within [`WAIT_MAX`].
    pub fn let_requests_arrive(&self) -> usize {
        let before = self.traffic.replies.load(Ordering::SeqCst);
        let held = std::mem::take(&mut *self.traffic.held.lock().expect("nobody panics with it"));
        for (to, frame) in &held {
            (&*to).write_all(frame).expect("the node has not ended it");
        }
        wait_until("late requests are answered", WAIT_MAX, || {
            self.traffic.replies.load(Ordering::SeqCst) >= before + held.len() as u64
        });
        held.len()
    }
}

fn open(listener: TcpListener, node: String, traffic: &Arc<Traffic>) {
    let traffic = Arc::clone(traffic);
    std::thread::spawn(move || {
        for client in listener.incoming().map_while(Result::ok) {
            // If the node is down, the client sees a closed connection instead of a refused one.
            let Ok(server) = TcpStream::connect(&node) else { continue };
            let from_client = client.try_clone().expect("a socket");
            let to_server = server.try_clone().expect("a socket");
            let there = Arc::clone(&traffic);
            let back = Arc::clone(&traffic);
            std::thread::spawn(move || forward_requests(from_client, to_server, &there));
            std::thread::spawn(move || forward_replies(server, client, &back));
        }
    });
}

fn forward_requests(mut from: TcpStream, mut to: TcpStream, traffic: &Traffic) {
    let mut buffer = FrameBuffer::new(FRAME_BODY_LEN_MAX);
    let mut holds_any = false;
    while let Ok(count @ 1..) = from.read(buffer.space()) {
        buffer.filled(count);
        while let Some(frame) = buffer.next().expect("well-formed frames") {
            let bytes = raw::frame(frame.kind, frame.body);
            if frame.kind == Kind::Request && traffic.holds.load(Ordering::SeqCst) {
                holds_any = true;
                traffic
                    .held
                    .lock()
                    .expect("nobody panics with it")
                    .push((to.try_clone().expect("a socket"), bytes));
            } else if to.write_all(&bytes).is_err() {
                return;
            }
        }
    }
    if !holds_any {
        let _ = to.shutdown(Shutdown::Write);
    }
}

fn forward_replies(mut from: TcpStream, mut to: TcpStream, traffic: &Traffic) {
    let mut buffer = FrameBuffer::new(FRAME_BODY_LEN_MAX);
    while let Ok(count @ 1..) = from.read(buffer.space()) {
        buffer.filled(count);
        while let Some(frame) = buffer.next().expect("well-formed frames") {
            let is_reply = frame.kind == Kind::Reply;
            traffic.replies.fetch_add(u64::from(is_reply), Ordering::SeqCst);
            let is_answer = || {
                !matches!(wire::decode_reply(frame).expect("a reply").1, Reply::NotLeader { .. })
            };
            if is_reply && traffic.loses.load(Ordering::SeqCst) && is_answer() {
                traffic.lost.fetch_add(1, Ordering::SeqCst);
            } else {
                // Go on if the client has disconnected, because later replies must still be
                // counted.
                let _ = to.write_all(&raw::frame(frame.kind, frame.body));
            }
        }
    }
    let _ = to.shutdown(Shutdown::Both);
}
