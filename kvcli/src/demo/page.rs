//! The demo's HTTP server.
//!
//! | path | response |
//! |---|---|
//! | `/faults` | the present faults with their cures, as JSON |
//! | `/logs` | the table of `\log`, as JSON |
//! | any other | a redirect to the status page of a running node |
//!
//! With the redirect, one URL works whichever node is killed. It also names this server's port, so
//! that the status page shows the faults and the logs, too.

use std::io::{self, BufRead as _, BufReader, Read as _, Write as _};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::time::Duration;

use serde_json::json;

use super::view::View;

/// How long a node may take to answer a liveness probe. A paused node accepts connections, so only
/// a timeout tells it from a running one.
const NODE_TIMEOUT: Duration = Duration::from_secs(1);
const REQUEST_LEN_MAX: u64 = 64 << 10;
/// The number of connections that are served at once, each by its own thread. A browser opens up to
/// six in advance.
const CONNECTIONS_MAX: usize = 8;
/// The time after which a silent connection is closed, which frees its thread.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);

/// Starts the demo's HTTP server on background threads, and returns its address.
pub(super) fn serve(view: &View) -> io::Result<SocketAddr> {
    let listener = TcpListener::bind("127.0.0.1:0")?;
    for _ in 0..CONNECTIONS_MAX {
        let listener = listener.try_clone()?;
        let view = view.clone();
        std::thread::spawn(move || {
            for browser in listener.incoming().flatten() {
                let _ = respond(&browser, &view); // an error ends only this connection
            }
        });
    }
    listener.local_addr()
}

fn respond(mut browser: &TcpStream, view: &View) -> anyhow::Result<()> {
    browser.set_read_timeout(Some(REQUEST_TIMEOUT))?;
    let lines = BufReader::new(browser.take(REQUEST_LEN_MAX)).lines();
    let head = lines.take_while(|line| !line.as_ref().is_ok_and(String::is_empty));
    let head = head.collect::<io::Result<Vec<String>>>()?;
    let mut nodes = view.nodes.iter().map(|node| &node.http_addr);
    // The logs have the names of keys, so other sites in the browser must not read them.
    let origin = nodes.clone().map(|node| format!("http://{node}")).find(|origin| {
        head.iter().any(|line| line.eq_ignore_ascii_case(&format!("Origin: {origin}")))
    });
    let json = |body: serde_json::Value| {
        let allowed = origin.iter().map(|it| format!("Access-Control-Allow-Origin: {it}\r\n"));
        format!(
            "200 OK\r\nContent-Type: application/json\r\n{}\r\n{body}",
            String::from_iter(allowed)
        )
    };
    let response = match head.first().and_then(|line| line.split(' ').nth(1)) {
        Some("/faults") => json(json!(view.advice())),
        Some("/logs") if origin.is_some() => json(json!(view.logs()?)),
        Some("/logs") => "403 Forbidden\r\n\r\nOnly the status page may read the logs.".into(),
        _ => match nodes.find(|node| probe(node).is_ok()) {
            Some(node) => {
                let port = browser.local_addr()?.port();
                format!("307 Temporary Redirect\r\nLocation: http://{node}/?demo={port}\r\n\r\n")
            }
            None => "503 Service Unavailable\r\nRefresh: 1\r\n\r\nAll nodes are down or paused. \
                     Type in the demo's shell: \\restart all"
                .into(),
        },
    };
    Ok(write!(browser, "HTTP/1.0 {response}")?)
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
    fn a_request_for_the_logs_from_a_foreign_web_origin_gets_403() {
        let mut site = TcpStream::connect(serve(&View::default()).unwrap()).unwrap();
        site.write_all(b"GET /logs HTTP/1.0\r\nOrigin: http://example.com\r\n\r\n").unwrap();
        assert!(io::read_to_string(site).unwrap().starts_with("HTTP/1.0 403"));
    }

    #[test]
    fn idle_connections_time_out_so_that_a_waiting_request_is_served() {
        let address = serve(&View::default()).unwrap();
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
