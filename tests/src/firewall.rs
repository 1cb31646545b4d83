//! A black hole: the firewall drops all packets to an address, so that a connection attempt gets no
//! answer, not even a refusal.

use std::net::SocketAddr;
use std::process::Command;

/// A rule in this host's firewall, for an address that no other test uses; removed when dropped.
pub struct BlackHole {
    host: String,
    port: String,
    rule: Vec<String>,
}

impl BlackHole {
    /// Drops all TCP packets to this `IP:PORT`.
    ///
    /// # Panics
    ///
    /// Panics if the address is invalid or `iptables` fails, for example without root.
    pub fn at(address: &str) -> BlackHole {
        let address: SocketAddr = address.parse().expect("an IP address and a port");
        let host = address.ip().to_string();
        let port = address.port().to_string();
        let rule = ["INPUT", "-p", "tcp", "-d", &host, "--dport", &port, "-j", "DROP"]
            .map(String::from)
            .to_vec();
        iptables("-I", &rule).unwrap_or_else(|error| panic!("{error}"));
        BlackHole { host, port, rule }
    }

    /// Returns the number of dropped packets.
    ///
    /// # Panics
    ///
    /// Panics if `iptables` does not list the rule.
    pub fn dropped_packets(&self) -> u64 {
        let host = &self.host;
        let port = &self.port;
        let list = Command::new("iptables")
            .args(["-w", "-nvxL", "INPUT"])
            .output()
            .expect("iptables runs");
        let list = String::from_utf8_lossy(&list.stdout).into_owned();
        let line = list
            .lines()
            .find(|line| line.contains(host.as_str()) && line.ends_with(&format!("dpt:{port}")));
        let line = line.unwrap_or_else(|| panic!("no rule for {host}:{port} in\n{list}"));
        line.split_whitespace().next().and_then(|count| count.parse().ok()).expect("a count")
    }
}

impl Drop for BlackHole {
    fn drop(&mut self) {
        let deleted = iptables("-D", &self.rule);
        // a second panic would hide the first
        assert!(deleted.is_ok() || std::thread::panicking(), "{deleted:?}");
    }
}

fn iptables(action: &str, rule: &[String]) -> Result<(), String> {
    let output =
        Command::new("iptables").args(["-w", action]).args(rule).output().expect("iptables runs");
    let said = || {
        format!("iptables {action} {}: {}", rule.join(" "), String::from_utf8_lossy(&output.stderr))
    };
    if output.status.success() { Ok(()) } else { Err(said()) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{host, unique};

    #[test]
    fn a_firewall_rule_is_removed_even_after_a_panic() {
        if host::lacks("iptables", "a_firewall_rule_is_removed_even_after_a_panic") {
            return;
        }
        let address = SocketAddr::from((unique::loopback(), unique::CLIENT_PORT));
        let is_there = || {
            let rules =
                Command::new("iptables").args(["-w", "-S"]).output().expect("iptables runs");
            String::from_utf8_lossy(&rules.stdout).contains(&address.ip().to_string())
        };
        let panicked = std::panic::catch_unwind(|| {
            let _hole = BlackHole::at(&address.to_string());
            assert!(!is_there(), "it is there, so this panics");
        });
        assert!(panicked.is_err() && !is_there());
    }
}
