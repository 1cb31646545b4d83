//! Tests that an HTTP write with an `Idempotency-Key` counts once, although versions and the level
//! change between its attempts.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;

use tests::wait::WAIT_MAX;
use tests::{Cluster, wait_for};

/// A client that increments one counter. The key of each increment is the sum that it must return.
pub(super) struct KeyedWrites {
    /// The HTTP address of each node.
    addresses: Vec<String>,
    token: String,
    /// The number of increments so far.
    count: usize,
}

impl KeyedWrites {
    /// Creates a client with the token of the user `app`.
    pub(super) fn new(cluster: &Cluster) -> KeyedWrites {
        let addresses = (0..cluster.nodes.len()).map(|node| cluster.http_addr(node)).collect();
        let token = clerk::read_token(&cluster.path().join("app.token")).expect("a token").0;
        KeyedWrites { addresses, token, count: 0 }
    }

    /// Makes one new increment at each node. Then it repeats those, and the ones of the last call,
    /// at every node.
    pub(super) fn retry_and_write(&mut self) {
        let first = self.count.saturating_sub(self.addresses.len()) + 1;
        for address in &self.addresses {
            self.count += 1;
            self.increment(address, self.count);
        }
        for sum in first..=self.count {
            for address in &self.addresses {
                self.increment(address, sum);
            }
        }
    }

    fn increment(&self, address: &str, sum: usize) {
        let request = format!(
            "POST /kv/app/keyed?incr HTTP/1.0\r\nAuthorization: Bearer {}\r\n\
             Idempotency-Key: increment-{sum}\r\nContent-Length: 0\r\n\r\n",
            self.token
        );
        let body = wait_for("a keyed write is answered", WAIT_MAX, || {
            let mut stream = TcpStream::connect(address).expect("the node listens");
            stream.set_read_timeout(Some(WAIT_MAX)).expect("a timeout");
            stream.write_all(request.as_bytes()).expect("the node reads");
            let mut response = String::new();
            stream.read_to_string(&mut response).expect("a response");
            match response.split_once("\r\n\r\n") {
                Some((head, body)) if head.starts_with("HTTP/1.1 200 ") => Ok(body.to_owned()),
                _ => Err(response),
            }
        });
        assert_eq!(body.trim(), sum.to_string(), "at {address}");
    }
}
