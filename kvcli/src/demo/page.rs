//! A small HTTP server that redirects to the status page of a running node, so that one URL works
//! whichever node is killed.

use std::io::{self, BufRead as _, BufReader, Read as _, Write as _};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::time::Duration;

/// How long a node may take to answer a liveness probe. A paused node accepts connections, so only
/// a timeout tells it from a running one.
const NODE_TIMEOUT: Duration = Duration::from_secs(1);
const REQUEST_LEN_MAX: u64 = 64 << 10;
/// The number of connections that are served at once, each by its own thread. A browser opens up to
/// six in advance.
const CONNECTIONS_MAX: usize = 8;
/// The time after which a silent connection is closed, which frees its thread.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);

/// Starts the redirecting server on background threads, and returns its address. `nodes` are the
/// nodes' HTTP addresses.
pub(super) fn serve(nodes: Vec<String>) -> io::Result<SocketAddr> {
    let listener = TcpListener::bind("127.0.0.1:0")?;
    for _ in 0..CONNECTIONS_MAX {
        let listener = listener.try_clone()?;
        let nodes = nodes.clone();
        std::thread::spawn(move || {
            for browser in listener.incoming().flatten() {
                let _ = redirect(&browser, &nodes); // an error ends only this connection
            }
        });
    }
    listener.local_addr()
}

fn redirect(mut browser: &TcpStream, nodes: &[String]) -> io::Result<()> {
    browser.set_read_timeout(Some(REQUEST_TIMEOUT))?;
    for line in BufReader::new(browser.take(REQUEST_LEN_MAX)).split(b'\n') {
        if line?.trim_ascii().is_empty() {
            break;
        }
    }
    let response = match nodes.iter().find(|node| probe(node).is_ok()) {
        Some(node) => format!("307 Temporary Redirect\r\nLocation: http://{node}/\r\n\r\n"),
        None => "503 Service Unavailable\r\nRefresh: 1\r\n\r\nAll nodes are down or paused.".into(),
    };
    write!(browser, "HTTP/1.0 {response}")
}

fn probe(node: &str) -> io::Result<()> {
    let mut stream = TcpStream::connect(node)?;
    stream.set_read_timeout(Some(NODE_TIMEOUT))?;
    stream.write_all(b"GET /livez HTTP/1.0\r\n\r\n")?;
    stream.read_to_end(&mut Vec::new()).map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn idle_connections_time_out_so_that_a_waiting_request_is_served() {
        let address = serve(Vec::new()).unwrap();
        let connect = || {
            let stream = TcpStream::connect(address).unwrap();
            stream.set_read_timeout(Some(30 * REQUEST_TIMEOUT)).unwrap();
            stream
        };
        let silent: Vec<_> = (0..CONNECTIONS_MAX).map(|_| connect()).collect();
        let mut browser = connect();
        browser.write_all(b"GET / HTTP/1.0\r\n\r\n").unwrap();
        assert!(io::read_to_string(browser).unwrap().starts_with("HTTP/1.0 503"));
        for stream in silent {
            assert_eq!(io::read_to_string(stream).unwrap(), "");
        }
    }
}
