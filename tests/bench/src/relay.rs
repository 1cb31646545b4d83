//! A TCP relay that delays all bytes, so that a client seems to be far from its server.

use std::io::{self, Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::mpsc;
use std::thread;
use std::time::{Duration, Instant};

const READ_LEN: usize = 256 << 10;

/// Starts a relay to the address `target`, and returns the address on which it listens. The relay
/// adds `round_trip` to each round trip, does not limit the bandwidth, and runs until the process
/// ends.
pub(crate) fn start(target: &str, round_trip: Duration) -> io::Result<String> {
    let listener = TcpListener::bind("127.0.0.1:0")?;
    let address = listener.local_addr()?.to_string();
    let target = target.to_owned();
    thread::spawn(move || -> io::Result<()> {
        loop {
            let (client, _) = listener.accept()?;
            let server = TcpStream::connect(&target)?;
            forward(client.try_clone()?, server.try_clone()?, round_trip / 2)?;
            forward(server, client, round_trip / 2)?;
        }
    });
    Ok(address)
}

/// Starts threads that copy all bytes from `source` to `sink`, holding each byte back for `delay`.
fn forward(mut source: TcpStream, mut sink: TcpStream, delay: Duration) -> io::Result<()> {
    sink.set_nodelay(true)?;
    let (sender, arrived) = mpsc::channel();
    thread::spawn(move || {
        let mut buffer = vec![0; READ_LEN];
        while let Ok(len @ 1..) = source.read(&mut buffer)
            && sender.send((Instant::now() + delay, buffer[..len].to_vec())).is_ok()
        {}
    });
    thread::spawn(move || {
        for (due, bytes) in arrived {
            // sleeps because the delay is what the relay is for
            thread::sleep(due.saturating_duration_since(Instant::now()));
            sink.write_all(&bytes)?;
        }
        sink.shutdown(Shutdown::Write)
    });
    Ok(())
}
