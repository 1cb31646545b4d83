//! Tests `kvarchive` during an upgrade: it must refuse nodes of the last release, and its archive
//! must stay usable when the cluster's level rises.

use std::process::Command;

use tests::wait::WAIT_MAX;
use tests::{Cluster, CommandOutput, process, programs, wait_for};

use super::version::Kvcli;

const RUN: &str = "run archive --unencrypted --interval 100ms --token-file root.token";

fn kvarchive(cluster: &Cluster, args: &str) -> Command {
    let mut command = programs::command(programs::kvnode().with_file_name("kvarchive"));
    command.args(args.split(' ')).current_dir(cluster.path());
    command.env("KVARCHIVE_ENDPOINTS", cluster.endpoints());
    command
}

/// Checks that `kvarchive run` fails and asks for an upgrade, because the nodes of `cluster` are
/// too old to send their log.
pub(super) fn expect_refusal(cluster: &Cluster) {
    let ran = CommandOutput::run(kvarchive(cluster, RUN), b"");
    print!("{}", ran.expect_code(5).expect_output(&["the nodes must be upgraded"]).stderr);
}

/// Archives the cluster while `raise_level` raises its level. Checks that a later backup can be
/// extracted from the base taken before the rise, and that `kvarchive verify` passes.
pub(super) fn replay_across(cluster: &Cluster, admin: &Kvcli, raise_level: impl FnOnce()) {
    let succeed = |args: &str| {
        wait_for(&format!("`kvarchive {args}` succeeds"), WAIT_MAX, || {
            let ran = CommandOutput::run(kvarchive(cluster, args), b"");
            if ran.code == 0 { Ok(ran) } else { Err(ran) }
        })
    };
    let mut archiver = process::spawn(kvarchive(cluster, RUN)).expect("kvarchive starts");
    succeed("status archive");
    raise_level();
    let position = admin.number("put archived yes", "position");
    succeed(&format!("extract archive raised.backup --at {position}"));
    archiver.kill().and_then(|()| archiver.wait()).expect("the archiver ends");
    succeed("verify archive").expect_stdout(&["bases       1\n"]);
    println!("an archive was replayed across the rise of the level");
}
