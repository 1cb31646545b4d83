//! `demo --etcd`: starts `kvetcd`, the gateway for etcd's clients.

use std::net::{Ipv4Addr, SocketAddr, TcpStream};
use std::os::unix::process::CommandExt as _;
use std::process::{Child, Stdio};
use std::time::Duration;

use anyhow::{Context as _, ensure};

use super::context::{DemoContext, say};

/// A running `kvetcd` process, which is killed when this is dropped.
pub(super) struct Gateway {
    process: Child,
    address: SocketAddr,
}

impl Gateway {
    /// Starts `kvetcd`, and waits until it accepts connections. Fails with its log if it exits
    /// instead.
    pub(super) fn start(demo: &mut DemoContext) -> anyhow::Result<Gateway> {
        let address = launcher::free_addresses(Ipv4Addr::LOCALHOST.into(), 1)?[0];
        let log = demo.cluster.nodes[0].log_file.with_file_name("kvetcd.log");
        let mut command = launcher::command(launcher::find_program("kvetcd")?);
        command.args(["--listen", &address.to_string(), "--endpoints", &demo.cluster.endpoints()]);
        command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(std::fs::File::create(&log)?);
        command.process_group(0); // Ctrl-C is for the demo
        let process = launcher::spawn(command).context("cannot run kvetcd")?;
        let mut gateway = Gateway { process, address };
        while TcpStream::connect(address).is_err() {
            ensure!(gateway.process.try_wait()?.is_none(), std::fs::read_to_string(&log)?);
            demo.interrupts.sleep(Duration::from_millis(5))?;
        }
        Ok(gateway)
    }

    pub(super) fn show(&self) -> anyhow::Result<()> {
        let line = format!("etcdctl --endpoints {} get greeting", self.address);
        say(&format!("\nWith a client of etcd, while the demo runs:\n  {line}"))?;
        Ok(())
    }
}

impl Drop for Gateway {
    fn drop(&mut self) {
        let _ = self.process.kill().and_then(|()| self.process.wait());
    }
}
