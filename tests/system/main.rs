//! Tests of the whole system: real processes, real disks, real signals. One program, so that it is
//! linked once; one module per promise. Tests begin in the order of their names. `backpressure` and
//! `debian_package` wait longest, so they must not come last.

mod acknowledged; // no acknowledged write is lost or done twice, whichever node is killed
mod addresses; // addresses with a zone, that appear late, or that have all changed
mod ansible; // the playbook, over SSH
mod apply_trace; // `--apply-trace`
mod attacks; // what an outsider can do, with and without TLS
mod backpressure; // clients that send requests and do not read replies
mod backups; // `kvcli backup`, and a new cluster from it
mod bad_input; // invalid input is reported, and nothing is lost
mod bench; // `kvcli bench`, also during a failover
mod caches; // reads from the memory of clients
mod certificates;
mod command_line; // wrong command lines
mod containers; // the commands and variables of the files in packaging/
mod crowds; // as many clients as a small node admits
mod data_directory; // the lock and the identity of a data directory
mod debian_package; // nodes as services of systemd
mod disks; // a write is acknowledged only after it is on a majority of disks
mod diverged; // a node with a different state stops
mod doctor; // `kvcli doctor`
mod endpoints; // a client finds the cluster through any node
mod exit_codes; // every exit code
mod first_start; // one start command, whatever has happened
mod history; // reads of the past, and `kvcli revert`
mod http; // `--listen-http`, with curl
mod invalid_bytes; // connections with invalid bytes
mod ipv6; // all features with IPv6 addresses
mod key_browser; // the keys on the status page, in a real browser
mod keyed; // a write with an idempotency key runs once, also in a new cluster
mod layouts; // the commands of the page on choosing a layout
mod leases;
mod limits; // writes above a limit are refused, and accepted again when there is space
mod load_resumed; // a load is resumed while its earlier writes may still arrive
mod locks;
mod log_lines; // a healthy node logs almost nothing, and has one thread
mod long_running; // clients outlive members, addresses and credentials
mod many_clients; // many sessions, many connections
mod many_keys; // load, dump, scan and cas while nodes are killed
mod members; // members are added, removed and replaced
mod monitoring; // a real Prometheus with the rules that are shipped
mod owners; // offline commands that root runs for another user
mod pages; // manual pages and completions
mod paused; // a leader that was paused returns no stale value
mod peer_traffic; // bytes between nodes
mod proxies;
mod quorum; // without a majority no write is acknowledged; a wiped disk is refused
mod random_kills; // random kills and pauses under load
mod readme; // the commands of the README
mod recipes; // the scripts of docs/guide/recipes.md
mod reconnected; // a restarted follower does not wait for the next heartbeat
mod recorded; // data of earlier versions is read
mod recover; // a surviving directory becomes a new cluster
mod renewal; // `kvnode certs renew`, and warnings before a certificate expires
mod resumed; // a write of unknown outcome is settled, and takes effect at most once
mod rust_client; // the library and its examples
mod simulated_disks; // `kvnode dump` reads the disks of simulated nodes
mod snapshot_disk_full; // a disk with space for the log but not for a snapshot
mod snapshots; // a short log, fast restarts, followers that catch up
mod supervisor; // the processes of `lock` and `watch --exec`
mod tls; // certificates
mod transactions; // several keys at once
mod undo; // what `kvcli revert` brings back
mod upgrade; // pinned levels, and peers that are too old
mod users; // users, roles and tokens
mod values; // keys and values of any bytes, up to their limits
mod watch_command; // `kvcli watch`
mod watch_into; // `kvcli watch --into`
mod watches; // clients are told every change once, in order

/// The allocator of the test program, chosen because it returns freed memory to the system. A
/// program that starts thousands of others must be small, because each `fork` copies its page
/// tables.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;
