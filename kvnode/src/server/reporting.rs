//! Reports the events of the node to operators, as log lines and in the status line of systemd.

use data::Notice;
use node::Event;
use raft::RoleName;

use super::Server;
use crate::server::notify;

impl Server {
    pub(crate) fn log_events(&mut self, events: &[Event]) {
        for event in events {
            match event {
                Event::Formed => tracing::info!("all members are known: the cluster is formed"),
                Event::Contradicted { index } => tracing::error!(
                    "the cluster has lost committed entries: this node has another entry {index} \
                     than its leader, probably because other members were restored from older \
                     data. It serves nothing from now on, and keeps its files. `kvcli doctor` says \
                     how to rescue its writes"
                ),
                Event::ElectedUnverified { after } => tracing::warn!(
                    "going on without knowing what was cut off after entry {after}. If that was \
                     damage, and not a torn write, acknowledged writes may be lost"
                ),
                Event::Behind { leader, snapshot: Some(snapshot) } => tracing::info!(
                    "behind, waiting for a snapshot from {}: {snapshot}",
                    self.node.name_of(*leader)
                ),
                Event::Behind { leader, snapshot: None } => tracing::info!(
                    "behind, catching up with the log of {}: applied up to {}",
                    self.node.name_of(*leader),
                    self.node.raft().applied_index()
                ),
                Event::Installed { from, last, bytes } => {
                    tracing::info!(
                        "caught up to {last} by a snapshot of {bytes} bytes from {}",
                        self.node.name_of(*from)
                    );
                }
                Event::TooSlow { peer } => tracing::warn!(
                    "{} is slower than the writers, and falls ever further behind: it needs a \
                     faster disk or link",
                    self.node.name_of(*peer)
                ),
                Event::AvoidsLeading { to } => tracing::info!(
                    "handing leadership to {}, because of --avoid-leading",
                    self.node.name_of(*to)
                ),
                Event::SnapshotRefused { from, last, reason } => {
                    let from = self.node.name_of(*from);
                    tracing::warn!(
                        "the snapshot of {last} from {from} cannot be used: {reason}; requesting \
                         it again"
                    );
                }
                Event::Timeout { timeout_us, sync_us } => tracing::info!(
                    "the election timeout is now {} ms, to suit this disk and the fastest \
                     majority; syncs take up to {} ms here",
                    timeout_us / 1_000,
                    sync_us / 1_000
                ),
                Event::HistoryLimit { bytes, reason } => tracing::info!(
                    "the history may take {}, limited by {reason}",
                    bytesize::ByteSize(*bytes)
                ),
                Event::SlowLeader { to, own_us, their_us } => tracing::warn!(
                    "handing leadership to {}: a commit takes {} ms here, and would take {} ms \
                     there. `kvcli doctor` names slow disks and links",
                    self.node.name_of(*to),
                    own_us / 1_000,
                    their_us / 1_000
                ),
                Event::StalledLeader { to, stalled_us } => tracing::warn!(
                    "handing leadership to {}: this disk has not answered for {} ms",
                    self.node.name_of(*to),
                    stalled_us / 1_000
                ),
                Event::Refused { .. } => {} // logged when its connections are closed
                Event::Disk(Notice::TailCut { segment, offset }) => {
                    tracing::warn!(
                        "{segment}: the bytes from offset {offset} on are no whole batch, and \
                         were cut off as an unfinished write"
                    );
                }
                Event::Disk(Notice::TailRebuilt { segment, offset }) => tracing::warn!(
                    "{segment}: the block at offset {offset} was torn or damaged, and is rebuilt"
                ),
                Event::Disk(Notice::Damaged(damage)) => {
                    tracing::warn!("damage found, repairing it: {damage}")
                }
                Event::Disk(Notice::Repaired) => tracing::info!("the damage is repaired"),
                Event::Refilling(missing) => tracing::warn!(
                    "{missing}. This node serves no clients until a leader has sent them again, \
                     and keeps the damaged files until then. If there is no leader, start the \
                     other members; `kvcli doctor` says more"
                ),
                Event::Refilled => tracing::info!("all lost entries were received again"),
                Event::DiskFull => {
                    tracing::warn!(
                        "the disk is full: as leader this node hands over, or refuses writes that \
                         add data"
                    );
                }
                Event::DiskHasSpace => tracing::info!("the disk has free space again"),
                Event::NoSpaceForSnapshot => tracing::warn!(
                    "disk full, cannot write a snapshot: the log cannot be compacted"
                ),
                Event::SpaceForSnapshot => {
                    tracing::info!("a snapshot was written: the disk has free space again")
                }
                Event::Role { role, term, leader, reason } => {
                    self.log.set_fields(&self.name, role, *term);
                    let led = std::mem::replace(&mut self.leads, *role == RoleName::Leader);
                    let because = reason.map(|reason| format!(": {reason}")).unwrap_or_default();
                    match (role, leader) {
                        (RoleName::Leader, _) => tracing::info!("elected"),
                        (RoleName::Follower, None) if led => tracing::info!("lost leadership"),
                        (RoleName::Follower, Some(leader)) => {
                            tracing::info!("follows {}", self.node.name_of(*leader))
                        }
                        (RoleName::Follower, None) => tracing::info!("no leader"),
                        (RoleName::PreCandidate, _) => {
                            tracing::info!("asks for pre-votes{because}")
                        }
                        (RoleName::Candidate, _) => tracing::info!("asks for votes{because}"),
                    }
                }
            }
        }
        let leader = self.node.leader().map_or("none", |leader| self.node.name_of(leader));
        notify::status(&format!(
            "{} {} {}, leader: {leader}",
            self.name,
            self.node.raft().role(),
            self.node.raft().term()
        ));
    }
}
