//! A leader saves in the background, and only the thread that writes its log meets a fault.

use std::process::{Child, Stdio};

use tests::load::Load;
use tests::strace::Strace;
use tests::wait::{WAIT_MAX, wait_for};
use tests::{Cluster, host, process, wait_until};

/// Puts of 32 KiB, until it is dropped.
struct LargePuts(Child);

impl LargePuts {
    fn start(cluster: &Cluster) -> LargePuts {
        let args = "bench --clients 64 --keys 10 --value-size 32768 --seconds 600".split(' ');
        let mut command = cluster.kvcli_command(&cluster.endpoints(), args);
        command.stdout(Stdio::null()).stderr(Stdio::null());
        LargePuts(process::spawn(command).expect("kvcli starts"))
    }
}

impl Drop for LargePuts {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// The number of the leader, and the id of its writer thread.
fn leader_and_writer(cluster: &Cluster) -> (usize, u32) {
    wait_for("the leader saves in the background", WAIT_MAX, || {
        let leader = cluster.leader();
        let mut threads = std::fs::read_dir(format!("/proc/{}/task", cluster.pid(leader))).expect("a process").flatten();
        let writer = threads.find(|thread| std::fs::read(thread.path().join("comm")).is_ok_and(|name| name == b"log-writer\n"));
        writer.map(|thread| (leader, thread.file_name().to_string_lossy().parse().expect("a number"))).ok_or("it has no such thread")
    })
}

fn inject(cluster: &Cluster, thread_id: u32, fault: &str) -> Strace {
    Strace::attach_thread(thread_id, &cluster.path().join("strace"), &["-e", &format!("inject={fault}")])
}

#[test]
fn a_failed_background_write_or_sync_stops_the_node_with_74_and_loses_nothing() {
    if host::lacks("ptrace", "a_failed_background_write_or_sync_stops_the_node_with_74_and_loses_nothing") {
        return;
    }
    let mut cluster = Cluster::start(3);
    let load = Load::start_light(&cluster.endpoints(), 2, None);
    for fault in ["fdatasync:error=EIO", "pwrite64:error=EIO"] {
        let puts = LargePuts::start(&cluster);
        let (leader, writer) = leader_and_writer(&cluster);
        let _strace = inject(&cluster, writer, fault);
        assert_eq!(cluster.wait_end(leader).code(), Some(74), "{}", cluster.log(leader));
        drop(puts);
        cluster.start_node(leader);
        cluster.wait_healthy();
    }
    load.wait_progress(10);
    load.stop().check_all(&cluster.endpoints());
    cluster.wait_equal();
}

#[test]
fn a_leader_whose_background_sync_hangs_is_replaced() {
    if host::lacks("ptrace", "a_leader_whose_background_sync_hangs_is_replaced") {
        return;
    }
    let cluster = Cluster::start(3);
    let puts = LargePuts::start(&cluster);
    let (leader, writer) = leader_and_writer(&cluster);
    let strace = inject(&cluster, writer, "fdatasync:delay_enter=600000000");
    wait_until("another node leads", WAIT_MAX, || cluster.leader() != leader);
    drop((puts, strace));
    cluster.wait_healthy();
    cluster.wait_equal();
}
