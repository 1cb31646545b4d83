//! A primary of Redis with two replicas, and its protocol. All three sync every write, but the
//! primary does not wait for the replicas.

use std::io::Write;

use anyhow::{Context, Result, anyhow, ensure};
use tempfile::TempDir;
use wire::FrameBuffer;

use crate::load::{Call, Figures, Plan};
use crate::pipeline::{self, Connection, Protocol};
use crate::point::{Operation, Point};
use crate::process::{Process, free_addresses, wait_for};

pub(crate) struct Redis {
    primary: String,
    _processes: Vec<Process>,
    _dir: TempDir,
}

impl Redis {
    pub(crate) fn start() -> Result<Redis> {
        let (dir, addresses) = (TempDir::with_prefix("bench-redis-")?, free_addresses(3)?);
        let primary = addresses[0].clone();
        let mut processes = Vec::new();
        for address in &addresses {
            let (host, port) = address.split_once(':').context("no port")?;
            let mut config = format!(
                "bind {host}\nport {port}\nsave \"\"\nappendonly yes\nappendfsync \
                 always\nrepl-diskless-sync-delay 0\n"
            );
            if *address != primary {
                config += &format!("replicaof {}\n", primary.replace(':', " "));
            }
            std::fs::write(dir.path().join(format!("{port}.conf")), config)?;
            processes.push(Process::start(
                "redis-server",
                &format!("../{port}.conf"),
                &dir.path().join(port),
            )?);
        }
        Ok(Redis { primary, _processes: processes, _dir: dir })
    }

    pub(crate) async fn run(&self, point: Point, plan: Plan) -> Result<Figures> {
        wait_for(async || self.check_replicas()).await.context("Redis is not ready")?;
        let mut connections = Vec::new();
        for _ in 0..point.connections {
            connections.push((Connection::open(&self.primary)?, Resp { replies: 0 }));
        }
        pipeline::run(point, plan, connections).await
    }

    fn check_replicas(&self) -> Result<()> {
        let mut connection = Connection::open(&self.primary)?;
        encode_command(&[b"WAIT", b"2", b"1000"], &mut connection.output);
        connection.exchange()?;
        ensure!(connection.input.pending() == b":2\r\n", "a replica is missing");
        Ok(())
    }
}

/// Replies have no ids; they come in the order of the requests.
struct Resp {
    replies: u64,
}

impl Protocol for Resp {
    fn encode(&mut self, operation: Operation, call: &Call<'_>, _: u64, _: u64, out: &mut Vec<u8>) {
        match operation {
            Operation::Put => encode_command(&[b"SET", &call.key(0), call.value], out),
            Operation::Get => encode_command(&[b"GET", &call.key(0)], out),
            Operation::Transaction => unreachable!("not measured with Redis"),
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
        let outcome =
            if line == "+OK" || value_len.is_some() { Ok(()) } else { Err(anyhow!("{line}")) };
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
