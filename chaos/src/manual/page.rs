//! The status page of `chaos up`: what `chaos status` prints, for a browser. It changes nothing.

use std::io::{self, BufRead as _, BufReader, Read as _, Write as _};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::path::{Path, PathBuf};
use std::time::Duration;

use super::control::{Connection, Request};
use crate::exit::{Exit, Failure};
use crate::report::html;

const TIMEOUT: Duration = Duration::from_secs(10);
const REQUEST_LEN_MAX: u64 = 64 << 10;
/// Browsers open connections in advance, and each keeps a thread waiting.
const THREADS: usize = 8;

/// `None`: no address was given, and this machine has no loopback.
pub(super) fn bind(address: Option<SocketAddr>) -> Result<Option<TcpListener>, Failure> {
    let Some(address) = address else { return Ok(TcpListener::bind("127.0.0.1:0").ok()) };
    TcpListener::bind(address)
        .map(Some)
        .map_err(|error| Exit::Usage.with_message(format!("--page {address}: {error}")))
}

/// Serves the page of the cluster in `dir` until this process ends. Returns its URL.
pub(super) fn serve(listener: TcpListener, dir: PathBuf) -> io::Result<String> {
    for _ in 0..THREADS {
        let (listener, dir) = (listener.try_clone()?, dir.clone());
        std::thread::Builder::new().name("page".into()).spawn(move || {
            for stream in listener.incoming().flatten() {
                let _ = answer(&stream, &dir); // the browser may have left
            }
        })?;
    }
    Ok(format!("http://{}/", listener.local_addr()?))
}

fn answer(mut stream: &TcpStream, dir: &Path) -> io::Result<()> {
    stream.set_read_timeout(Some(TIMEOUT))?;
    stream.set_write_timeout(Some(TIMEOUT))?;
    let lines = BufReader::new(stream.take(REQUEST_LEN_MAX)).lines().map_while(Result::ok);
    let head: Vec<String> = lines.take_while(|line| !line.is_empty()).collect();
    let Some(request) = head.first() else { return Ok(()) };
    let page =
        || html::render(include_str!("page.html"), &Connection::to(dir)?.ask(&Request::Status)?);
    let (status, kind, body) = match request.starts_with("GET / ").then(page) {
        Some(Ok(page)) => ("200 OK", "html", page),
        Some(Err(failure)) => ("503 Service Unavailable", "plain", failure.to_string()),
        None => ("404 Not Found", "plain", "the status page is at /".into()),
    };
    write!(
        stream,
        "HTTP/1.1 {status}\r\nContent-Type: text/{kind}; charset=utf-8\r\nContent-Length: {}\r\n\
         Cache-Control: no-store\r\nConnection: close\r\n\r\n{body}",
        body.len()
    )
}
