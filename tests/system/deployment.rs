//! Tests of how a cluster is installed, started, changed and monitored.

mod addresses; // addresses with a zone, that appear late, or that have all changed
mod ansible; // the playbook, over SSH
mod containers; // the commands and variables of the files in packaging/
mod debian_package; // nodes as services of systemd
mod first_start; // one start command, whatever has happened
mod ipv6; // all features with IPv6 addresses
mod layouts; // the commands of the page on choosing a layout
mod log_lines; // a healthy node logs almost nothing, and has one thread
pub(crate) mod members; // members are added, removed and replaced
mod monitoring; // a real Prometheus with the rules that are shipped
mod owners; // offline commands that root runs for another user
mod upgrade; // pinned levels, and peers that are too old
