//! Tests the block devices of nodes, and what a power cut leaves on them.

use std::os::unix::fs::PermissionsExt as _;

use tests::wait::{WAIT_MAX, wait_until};
use tests::{CommandOutput, host, programs};

use crate::up::{Up, with_us};

fn lacks(name: &str) -> bool {
    crate::up::lacks(name) || host::lacks("disks", name)
}

/// Runs a script in the data directory of n1, and returns its output.
fn on_disk(up: &Up, script: &str) -> CommandOutput {
    let dir = up.file("n1").display().to_string();
    up.chaos(&["exec", "--", "sh", "-ec", &format!("cd \"$0\"; {script}"), &dir])
}

#[test]
fn a_power_cut_keeps_what_any_system_has_synced_and_loses_its_page_cache() {
    if lacks("a_power_cut_keeps_what_any_system_has_synced_and_loses_its_page_cache") {
        return;
    }
    for file_system in ["ext4", "xfs"] {
        let up = Up::not_started();
        let system = up.file("system.toml");
        let text = "name = 'idle'\nport = 1\nstart = 'exec sleep 1000'\nprobe = 'true'\n\
                    client = 'true'";
        std::fs::write(&system, text).expect("a file");
        let system = format!("--system={}", system.display());
        let words = ["up", "--nodes=1", &system, "--file-system", file_system, &with_us()];
        up.chaos(&words).expect_code(0);
        on_disk(&up, &format!("findmnt -t {file_system} .")).expect_code(0);
        on_disk(&up, "echo kept > synced; sync synced .").expect_code(0);
        // The kernel may happen to write its cache out before the cut.
        wait_until("a write is lost", WAIT_MAX, || {
            on_disk(&up, "head -c 65536 /dev/urandom > cached; cksum < cached > ../sum")
                .expect_code(0);
            up.inject("power-cut n1");
            on_disk(&up, "cksum < cached | cmp - ../sum").code != 0
        });
        up.chaos(&["down"]).expect_code(0);
        assert_eq!(std::fs::read(up.file("n1/synced")).expect("a file"), b"kept\n");
    }
}

#[test]
fn acknowledged_writes_survive_power_cuts_of_all_nodes() {
    if lacks("acknowledged_writes_survive_power_cuts_of_all_nodes") {
        return;
    }
    let up = Up::start(3);
    for _ in 0..3 {
        up.kvcli(&["append", "marks", "x"]).expect_code(0);
        up.inject("power-cut all");
    }
    assert_eq!(up.kvcli(&["get", "marks"]).expect_code(0).stdout, b"xxx");
}

#[test]
fn a_power_cut_does_not_undo_the_healing_of_a_full_disk() {
    if lacks("a_power_cut_does_not_undo_the_healing_of_a_full_disk") {
        return;
    }
    let up = Up::start(1);
    up.kvcli(&["put", "mark", "x"]).expect_code(0);
    up.inject("disk-full n1");
    up.chaos(&["heal"]).expect_code(0);
    up.inject("power-cut n1");
    assert_eq!(up.kvcli(&["get", "mark"]).expect_code(0).stdout, b"x");
}

#[test]
fn a_node_answers_while_its_write_hangs_in_the_kernel() {
    if lacks("a_node_answers_while_its_write_hangs_in_the_kernel") {
        return;
    }
    let up = Up::start(1);
    up.kvcli(&["put", "mark", "x"]).expect_code(0);
    // A stall may also catch one of the rare calls that block.
    wait_until("a read is answered during a stall", WAIT_MAX, || {
        up.inject("slow-disk n1 1h");
        up.kvcli(&["--timeout=200ms", "put", "stalled", ""]).expect_one_of(&[3, 4]);
        let read = up.kvcli(&["--timeout=2s", "get", "mark"]);
        up.chaos(&["heal"]).expect_code(0);
        read.stdout == b"x"
    });
}

/// A library that takes the sync out of each write through AIO, and skips `fdatasync`.
const NO_SYNC: &str = r#"
#define _GNU_SOURCE
#include <dlfcn.h>
#include <linux/aio_abi.h>
#include <sys/syscall.h>
int fdatasync(int file) { return 0; }
long syscall(long number, long a, long b, long c, long d, long e, long f) {
    if (number == SYS_io_submit) (*(struct iocb **)c)->aio_rw_flags = 0;
    return ((long (*)(long, ...))dlsym(RTLD_NEXT, "syscall"))(number, a, b, c, d, e, f);
}
"#;

#[test]
fn a_power_cut_catches_a_node_that_skips_the_syncs_of_its_log() {
    if lacks("a_power_cut_catches_a_node_that_skips_the_syncs_of_its_log") {
        return;
    }
    let up = Up::not_started();
    let mut cc = programs::command("cc");
    cc.args(["-shared", "-fPIC", "-x", "c", "-", "-o"]).arg(up.file("no-sync.so"));
    CommandOutput::run(cc, NO_SYNC.as_bytes()).expect_code(0);
    let kvnode = up.file("careless");
    let script = format!(
        "#!/bin/sh\nLD_PRELOAD='{}' exec '{}' \"$@\"\n",
        up.file("no-sync.so").display(),
        programs::kvnode().display()
    );
    std::fs::write(&kvnode, script).expect("a file");
    std::fs::set_permissions(&kvnode, std::fs::Permissions::from_mode(0o755)).expect("our file");
    let kvnode = format!("--kvnode={}", kvnode.display());
    up.chaos(&["up", "--nodes=1", &kvnode, &with_us()]).expect_code(0);
    let mut count = 0;
    // A cut may also keep the whole cache of the disk.
    wait_until("the node has lost a write, or has found its log damaged", WAIT_MAX, || {
        count += 1;
        let value = count.to_string();
        if up.kvcli(&["--timeout=5s", "put", "count", &value]).code != 0 {
            return up.node("n1")["process"] == "ended";
        }
        up.inject("power-cut n1");
        let read = up.kvcli(&["--timeout=5s", "get", "count"]);
        matches!(read.code, 0 | 1) && read.stdout != value.as_bytes()
    });
}

#[test]
fn the_data_on_block_devices_is_in_plain_directories_after_a_stop_or_a_kill() {
    if lacks("the_data_on_block_devices_is_in_plain_directories_after_a_stop_or_a_kill") {
        return;
    }
    let up = Up::not_started();
    for (stop, marks) in [(&["down"][..], "x"), (&["clean", "--force"], "xx"), (&["down"], "xxx")] {
        up.up(1, &[]).expect_code(0);
        assert!(up.file("n1.image").is_file() && up.file("n1/identity").is_file());
        up.kvcli(&["append", "marks", "x"]).expect_code(0);
        assert_eq!(up.kvcli(&["get", "marks"]).expect_code(0).stdout, marks.as_bytes());
        up.inject("slow-disk n1 1h");
        up.kvcli(&["--timeout=200ms", "put", "stalled", ""]).expect_one_of(&[3, 4]);
        up.chaos(stop).expect_code(0);
        assert!(!up.file("n1").is_symlink() && up.file("n1/identity").is_file());
        assert!(["n1.image", "n1.disk", "n1.delay"].iter().all(|name| !up.file(name).exists()));
    }
}
