//! Describes the machine, and measures the speed of its disk and loopback without any store.

use std::io::{self, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::os::unix::fs::FileExt;
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::Result;

use crate::load::median;
use crate::process::{output, proc_field, proc_mib};

pub(crate) fn machine() -> Result<String> {
    let file_system = output(Command::new("df").arg("--output=fstype").arg(std::env::temp_dir()))?;
    let kernel = output(Command::new("uname").arg("-sr"))?;
    Ok(format!(
        "{} cores ({}), {:.0} GiB, {}, data on {}",
        std::thread::available_parallelism()?,
        proc_field("cpuinfo", "model name").unwrap_or(std::env::consts::ARCH.into()),
        proc_mib("meminfo", "MemTotal")? / 1024.0,
        kernel.split('-').next().unwrap_or_default(),
        file_system.lines().last().unwrap_or_default()
    ))
}

pub(crate) fn measure() -> Result<String> {
    let file = tempfile::tempfile()?;
    let sync_us = median_us(|| file.write_all_at(&[1; 4096], 0).and_then(|()| file.sync_data()))?;

    let listener = TcpListener::bind("127.0.0.1:0")?;
    let mut client = TcpStream::connect(listener.local_addr()?)?;
    let (server, _) = listener.accept()?;
    std::thread::spawn(move || {
        while (&server).read_exact(&mut [0]).and_then(|()| (&server).write_all(&[0])).is_ok() {}
    });
    let round_trip_us =
        median_us(|| client.write_all(&[0]).and_then(|()| client.read_exact(&mut [0])))?;
    Ok(format!(
        "{sync_us:.0} µs to overwrite and sync 4 KiB, {round_trip_us:.0} µs for a round trip over \
         loopback"
    ))
}

fn median_us(mut step: impl FnMut() -> io::Result<()>) -> Result<f64> {
    let mut times = Vec::new();
    for _ in 0..500 {
        let start = Instant::now();
        step()?;
        times.push(start.elapsed().as_secs_f64() * 1e6);
    }
    Ok(median(times.into_iter()))
}

/// Waits until the machine writes almost nothing, at most 3 s. The writes of one measurement must
/// not slow down the next.
pub(crate) async fn wait_for_idle_disk() {
    let pages_dirtied = || {
        let counters = std::fs::read_to_string("/proc/vmstat").unwrap_or_default();
        counters
            .lines()
            .find_map(|line| line.strip_prefix("nr_dirtied ")?.parse::<u64>().ok())
            .unwrap_or(0)
    };
    for _ in 0..30 {
        let before = pages_dirtied();
        tokio::time::sleep(Duration::from_millis(100)).await;
        if pages_dirtied() < before + 64 {
            break;
        }
    }
}
