//! An address for the status page that outlives any node: it redirects to one that answers.

use std::io::{self, BufRead as _, BufReader, Read as _, Write as _};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::time::Duration;

/// A paused node accepts connections, so only a timeout tells it from a running one.
const NODE_TIMEOUT: Duration = Duration::from_secs(1);
const REQUEST_LEN_MAX: u64 = 64 << 10;

/// Serves until the process ends. `nodes` are the nodes' addresses for HTTP.
pub(super) fn serve(nodes: Vec<String>) -> io::Result<SocketAddr> {
    let listener = TcpListener::bind("127.0.0.1:0")?;
    let address = listener.local_addr();
    std::thread::spawn(move || {
        // A thread each, because browsers open connections in advance.
        for browser in listener.incoming().flatten() {
            let nodes = nodes.clone();
            std::thread::spawn(move || redirect(&browser, &nodes));
        }
    });
    address
}

fn redirect(mut browser: &TcpStream, nodes: &[String]) -> io::Result<()> {
    let lines = BufReader::new(browser.take(REQUEST_LEN_MAX)).lines().map_while(Result::ok);
    lines.take_while(|line| !line.is_empty()).for_each(drop);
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
