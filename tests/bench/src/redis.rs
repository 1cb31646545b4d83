//! The settings of Redis, and its protocol. All nodes sync every write, but the primary does not
//! wait for its replicas.

use std::io::Write;

use anyhow::{Context, Result, anyhow, ensure};
use launcher::Node;
use wire::FrameBuffer;

use crate::load::{Figures, Plan, RequestArgs};
use crate::pipeline::{self, Connection, Protocol};
use crate::point::{Operation, Point};

/// The Lua script for the benchmark's transaction. Only a script can check and write several keys
/// in one round trip.
const TRANSACTION: &[u8] = b"if redis.call('EXISTS', KEYS[1], KEYS[2]) == 2 then \
    return redis.call('MSET', KEYS[1], ARGV[1], KEYS[2], ARGV[1]) end";

pub(crate) fn configure(nodes: &mut [Node]) -> Result<()> {
    let primary = nodes[0].client_addr.clone();
    for Node { client_addr, data_dir, log_file, run_args, .. } in nodes {
        let (host, port) = client_addr.split_once(':').context("no port")?;
        let mut config = format!(
            "bind {host}\nport {port}\ndir {data_dir:?}\nlogfile {log_file:?}\nsave \"\"\n\
             appendonly yes\nappendfsync always\nrepl-diskless-sync-delay 0\n"
        );
        if *client_addr != primary {
            config += &format!("replicaof {}\n", primary.replace(':', " "));
        }
        let file = data_dir.with_extension("conf");
        std::fs::create_dir(data_dir)?;
        std::fs::write(&file, config)?;
        run_args.push(file.display().to_string());
    }
    Ok(())
}

/// Returns whether the node at `address` is the primary. Fails while a replica copies the data of
/// the primary, or a node rewrites its log. A primary waits here until its replicas have all
/// writes.
pub(crate) fn leads(address: &str) -> Result<bool> {
    let mut connection = Connection::open(address)?;
    let info = send_request(&mut connection, &[b"INFO"])?;
    for busy in ["master_link_status:down", "aof_rewrite_in_progress:1", "aof_rewrite_scheduled:1"]
    {
        ensure!(!info.contains(busy), "{busy}");
    }
    let is_primary = info.contains("role:master");
    if is_primary {
        let replicas = info.matches("state=online").count().to_string();
        send_request(&mut connection, &[b"SET", b"key", b"value"])?;
        send_request(&mut connection, &[b"WAIT", replicas.as_bytes(), b"60000"])?;
    }
    Ok(is_primary)
}

/// Checks that the node serves reads. It reads a key that was loaded, because a replica answers
/// even if it has no data.
pub(crate) fn get(address: &str) -> Result<()> {
    send_request(&mut Connection::open(address)?, &[b"GET", b"key/00000000"]).map(drop)
}

/// Sends one Redis command, and returns the reply as raw protocol text.
fn send_request(connection: &mut Connection, words: &[&[u8]]) -> Result<String> {
    encode_command(words, &mut connection.output);
    loop {
        connection.exchange()?;
        let reply = String::from_utf8_lossy(connection.input.pending()).into_owned();
        if let Some((_, outcome)) = (Resp { replies: 0 }).decode(&mut connection.input)? {
            return outcome.map(|()| reply);
        }
    }
}

pub(crate) async fn run(address: &str, point: Point, plan: Plan) -> Result<Figures> {
    let mut connections = Vec::new();
    for _ in 0..point.connections {
        connections.push((Connection::open(address)?, Resp { replies: 0 }));
    }
    pipeline::run(point, plan, connections).await
}

/// The Redis protocol (RESP). It counts replies, because they have no ids and come in the order of
/// the requests.
struct Resp {
    replies: u64,
}

impl Protocol for Resp {
    fn encode(
        &mut self,
        operation: Operation,
        args: &RequestArgs<'_>,
        _: u64,
        _: u64,
        out: &mut Vec<u8>,
    ) {
        match operation {
            Operation::Put => encode_command(&[b"SET", &args.key(0), args.value], out),
            Operation::Get => encode_command(&[b"GET", &args.key(0)], out),
            Operation::Transaction => encode_command(
                &[b"EVAL", TRANSACTION, b"2", &args.key(0), &args.key(1), args.value],
                out,
            ),
        }
    }

    fn decode(&mut self, input: &mut FrameBuffer) -> Result<Option<(u64, Result<()>)>> {
        let Some(line_len) = input.pending().iter().position(|byte| *byte == b'\r') else {
            return Ok(None);
        };
        let line = str::from_utf8(&input.pending()[..line_len])?;
        let value_len = line.strip_prefix('$').and_then(|len| len.parse::<usize>().ok());
        let len = line_len + 2 + value_len.map_or(0, |len| len + 2);
        if input.pending_len() < len {
            return Ok(None);
        }
        let outcome = if line.starts_with(['+', ':']) || value_len.is_some() {
            Ok(())
        } else {
            Err(anyhow!("{line}"))
        };
        input.consume(len);
        self.replies += 1;
        Ok(Some((self.replies, outcome)))
    }
}

fn encode_command(words: &[&[u8]], out: &mut Vec<u8>) {
    write!(out, "*{}\r\n", words.len()).expect("a vector grows");
    for word in words {
        write!(out, "${}\r\n", word.len()).expect("a vector grows");
        out.extend_from_slice(word);
        out.extend_from_slice(b"\r\n");
    }
}
