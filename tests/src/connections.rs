//! Opens thousands of connections to one node, which stay idle or come in a burst.

use std::io::Write;
use std::net::TcpStream;

use nix::sys::resource::{Resource, getrlimit, setrlimit};
use wire::{Hello, Query, Reply, Request};

use crate::Cluster;
use crate::process::memory_kib;
use crate::raw::Raw;

/// Idle clients, connected to one node.
pub struct IdleClients {
    clients: Vec<Raw>,
    /// The node's resident memory before the clients connected.
    pub resident_before_kib: u64,
    /// The growth of the node's resident memory while the clients connected.
    pub grown_kib: u64,
}

impl IdleClients {
    /// Connects `count` clients to `node`, and measures the memory that they cost it.
    ///
    /// # Panics
    ///
    /// Panics if the limit of open files is too low, or a connection fails.
    pub fn at(cluster: &Cluster, node: usize, count: usize) -> IdleClients {
        allow_connections(count);
        cluster.kvcli(["put", "crowd", "v"]).expect_code(0);
        let resident = || memory_kib(cluster.pid(node), "VmRSS:");
        let before = resident();
        let clients = (0..count).map(|_| Raw::client(&cluster.nodes[node].client_addr).0).collect();
        IdleClients {
            clients,
            resident_before_kib: before,
            grown_kib: resident().saturating_sub(before),
        }
    }

    /// Sends a read on every connection at once, and then checks the replies.
    ///
    /// # Panics
    ///
    /// Panics if a reply is missing or wrong.
    pub fn expect_answers(&mut self) {
        for (id, raw) in (0..).zip(&mut self.clients) {
            raw.request(id, &Request::Read(Query::get(b"crowd")));
        }
        for (id, raw) in (0..).zip(&mut self.clients) {
            match raw.reply() {
                (of, Reply::Records { records, .. }) if of == id => {
                    assert_eq!(records[0].value, b"v")
                }
                other => panic!("connection {id}: {other:?}"),
            }
        }
    }
}

/// Opens `count` connections with several threads, sends a hello on each, and closes them all at
/// once.
///
/// # Panics
///
/// Panics if the limit of open files is too low, or a connection fails.
pub fn burst(address: &str, count: usize) {
    const THREADS: usize = 8;
    allow_connections(count);
    let mut hello = Vec::new();
    wire::encode_hello(&Hello::Client { cluster_id: None, token: None }, &mut hello);
    let open = || -> Vec<TcpStream> {
        let connect = |_| {
            let mut stream = TcpStream::connect(address).expect("the kernel takes it");
            // The node may have closed it already, to accept a newer one.
            let _ = stream.write_all(&hello);
            stream
        };
        (0..count / THREADS).map(connect).collect()
    };
    std::thread::scope(|scope| {
        let threads = [(); THREADS].map(|()| scope.spawn(open));
        // Held until all are open.
        drop(threads.map(|thread| thread.join().expect("it connects")));
    });
}

/// Raises the soft limit of open files to the hard limit.
///
/// # Panics
///
/// Panics if the hard limit is too low for `count` connections.
pub fn allow_connections(count: usize) {
    /// The descriptors that a test program needs apart from these connections.
    const OTHER_FILES: u64 = 300;
    let (_, hard) = getrlimit(Resource::RLIMIT_NOFILE).expect("a limit");
    assert!(
        hard > count as u64 + OTHER_FILES,
        "a limit of {hard} open files is too low for {count} connections (ulimit -Hn)"
    );
    setrlimit(Resource::RLIMIT_NOFILE, hard, hard).expect("what is allowed");
}
