//! Diagnoses the problems of a node from its status. `kvcli status`, `kvcli doctor` and the metric
//! `kvnode_finding` all call [`findings`]; the status page and an alert read that metric. So they
//! cannot disagree.

mod archives; // the archives that are too old

use std::fmt;

use wire::client::status::{Measured, NodeStatus};
use wire::limits::{KEY_LEN_MAX, TIMEOUT_FACTOR, VALUE_LEN_MAX};

const DAY_S: u64 = 24 * 60 * 60;
/// How long before the expiry of a certificate the warning begins.
const CERTIFICATE_WARNING_S: u64 = 30 * DAY_S;
/// The duration above which a sync counts as slow. Syncs of a good disk take a few milliseconds at
/// most.
const SLOW_SYNC_US: u64 = 50_000;
/// The duration above which a read from disk counts as slow. A node reads up to 2 MiB at a time,
/// which takes a cloud volume about 17 ms.
const SLOW_READ_US: u64 = 45_000;
/// The time without an answer from which a disk is reported as stalled, in milliseconds.
const STALLED_DISK_MS: u64 = 1_000;
/// The uptime, in milliseconds, from which health checks trust a node's 99th percentile of sync
/// durations. Earlier there are so few syncs that the slowest one determines it.
const SYNCS_COUNT_AFTER_MS: u64 = 60_000;
/// The disk space, in bytes, that the health check wants for the log, in addition to space for
/// three snapshots. A disk counts as full only with less: little more than two snapshots plus half
/// of this amount.
const LOG_SPACE_BYTES: u64 = 192 << 20;

/// The number of repairs of damaged files in a day that indicates a failing disk. A single one may
/// be bad luck.
const BAD_DISK_REPAIRS: u64 = 3;

/// How serious a health problem of a node is. The worst variant comes first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Severity {
    /// The node cannot be relied on for a majority if another node fails now.
    Unfit,
    /// The node counts for a majority, but refuses some requests.
    Refusing,
    /// The node serves, but is in danger of stopping, or of not starting again.
    AtRisk,
    /// The problem deserves attention, but nothing fails yet.
    Warning,
}

impl Severity {
    /// Returns the severity's name in metrics.
    pub fn name(self) -> &'static str {
        match self {
            Severity::Unfit => "unfit",
            Severity::Refusing => "refusing",
            Severity::AtRisk => "at-risk",
            Severity::Warning => "warning",
        }
    }
}

/// A kind of problem that a node can have, with advice on how to solve it.
#[derive(PartialEq, Eq, Debug)]
pub struct Rule {
    /// How serious the problem is.
    pub severity: Severity,
    /// A general description of the problem, without node-specific details.
    pub summary: &'static str,
    /// The steps that an operator should take. `NAME` and `HOST:PORT` stand for the name and the
    /// peer address of the node.
    pub next: &'static [&'static str],
}

impl Rule {
    /// Returns the operator's next steps, with this node name and peer address filled in.
    pub fn steps(&self, name: &str, peer_addr: &str) -> Vec<String> {
        self.next
            .iter()
            .map(|step| step.replace("NAME", name).replace("HOST:PORT", peer_addr))
            .collect()
    }
}

/// A setting that should be equal on all members. `kvcli doctor` compares it; the status page and
/// an alert compare the metric `kvnode_shared_setting`.
#[derive(Debug)]
pub struct SharedSetting {
    /// The problem to report if the members' values differ.
    pub summary: &'static str,
    /// The advice to give if the members' values differ.
    pub next: &'static str,
    /// Extracts the setting's value from a node's status, or `None` if the node does not report it.
    pub value: fn(&NodeStatus) -> Option<String>,
}

/// The settings that should be equal on all members.
pub const SHARED_SETTINGS: [SharedSetting; 5] = [
    SharedSetting {
        summary: "members run different versions",
        next: "install the newest on the others, one after the other, and after each: kvcli wait \
               --all",
        value: |node| Some(node.version.clone()),
    },
    SharedSetting {
        summary: "members have different election timeouts and heartbeats",
        next: "use the same --tick, --election-ticks and --heartbeat-ticks on all: kvnode config \
               show",
        value: |node| {
            let setup = &node.setup;
            Some(format!("{}/{} ms", setup.election_us / 1000, setup.heartbeat_us / 1000))
        },
    },
    SharedSetting {
        summary: "only some members serve HTTP and metrics",
        next: "restart the others with an address for it: kvnode run --listen-http HOST:PORT",
        value: |node| is_set(node, "listen-http"),
    },
    SharedSetting {
        summary: "only some members keep an audit log",
        next: "restart the others with a file for it: kvnode run --audit-log FILE",
        value: |node| is_set(node, "audit-log"),
    },
    SharedSetting {
        summary: "only some members run with --insecure",
        next: "remove that setting once all nodes and clients have certificates: kvnode config \
               show",
        value: |node| is_set(node, "insecure"),
    },
];

/// Returns "yes" if the node was given the setting, "no" if not, and `None` if it reports no
/// settings.
fn is_set(node: &NodeStatus, name: &str) -> Option<String> {
    node.settings()
        .next()
        .map(|_| if node.setting(name).is_some() { "yes" } else { "no" }.to_owned())
}

const CHECK_LINKS: &[&str] =
    &["see whether the others reach it at HOST:PORT, and it reaches them: kvcli member list"];
const FREE_DISK: &[&str] = &[
    "free space on the disk with its data, or enlarge it to four times the data and 1 GiB at \
     least; the node resumes automatically: df DIR",
    "or, unless it is behind, delete keys: kvcli delete --prefix P",
];
const FREE_MEMORY: &[&str] = &[
    "see which keys fill it: kvcli du",
    "delete keys: kvcli delete --prefix P",
    "or restart all members with a higher limit, up to a quarter of the smallest one's memory: \
     kvnode run --max-data-bytes SIZE",
];
const RENEW: &[&str] =
    &["renew it where the CA is kept: kvnode certs renew node-NAME", COPY_CERTIFICATE];
const COPY_CERTIFICATE: &str = "copy the new file to its machine: the node uses it at once";

/// The health problem of a node that knows no leader. Other nodes may be the cause.
pub const NO_LEADER: Rule =
    Rule { severity: Severity::Unfit, summary: "knows no leader", next: CHECK_LINKS };
const REFUSED: Rule = Rule {
    severity: Severity::Unfit,
    summary: "refused by the others",
    next: &["replace it with a new, empty member: kvcli member replace NAME NAME=HOST:PORT"],
};
const CONTRADICTED: Rule = Rule {
    severity: Severity::Unfit,
    summary: "it has writes that the cluster has lost, and serves nothing",
    next: &[
        "stop it, and copy its data directory, which may be the last with those writes: cp -a DIR \
         COPY",
        "make a separate cluster of the copy: kvnode recover --rehearsal --data-dir COPY \
         --new-cluster NAME=127.0.0.1:7299",
        "start that on a port of its own, with its usual host and --tls: kvnode run --data-dir COPY \
         --listen-client HOST:7199",
        "save its keys, and stop it: kvcli --endpoints HOST:7199 dump -o jsonl",
        "see how they differ from the cluster's, and load what is lost: kvcli load FILE --dry-run",
        "then move its data directory away, and give it an empty one: kvcli member replace NAME \
         NAME=HOST:PORT",
    ],
};
const AWAITS_VOTERS: Rule = Rule {
    severity: Severity::Unfit,
    summary: "it has cut off the end of its log, and waits for the other voters before it votes",
    next: &["start all other members, in case one has what was cut off: kvcli wait --all"],
};
const UNVERIFIED: Rule = Rule {
    severity: Severity::Warning,
    summary: "it has cut off the end of its log, and had to go on without knowing what that held",
    next: &[
        "a power cut does that and loses nothing. Otherwise, see whether the disk has failed: \
         journalctl --dmesg",
        "a member that is still away may have the last copy of a lost write. Before you start it, \
         copy its directory, and read the copy with `kvnode recover --rehearsal`: cp -a DIR COPY",
    ],
};
const REFILLING: Rule = Rule {
    severity: Severity::Unfit,
    summary: "it has lost entries, and gets them again",
    next: &["wait for it: kvcli wait --all"],
};
const NO_SOURCE: Rule = Rule {
    severity: Severity::Unfit,
    summary: "it has lost entries, and waits for a leader that has them",
    next: &[
        "start all other members, and keep its data directory: kvnode run --data-dir THEIR_DIR",
        "if they elect no leader, stop them and find the best intact copy: kvnode recover \
         --data-dir DIR",
        "if no copy is intact, move its directory away: kvnode restore --backup FILE --data-dir \
         DIR --new-cluster NAME=HOST:PORT",
    ],
};
const DAMAGED: Rule = Rule {
    severity: Severity::Unfit,
    summary: "it repairs a damaged file",
    next: &["wait for it: kvcli wait --all"],
};
const NO_SPACE_TO_REPAIR: Rule = Rule {
    severity: Severity::Unfit,
    summary: "it needs space to repair a damaged file",
    next: &[
        "do not stop it, and make a backup: kvcli backup FILE",
        "free space on the disk with its data: df DIR",
    ],
};
const BAD_DISK: Rule = Rule {
    severity: Severity::Warning,
    summary: "its disk keeps damaging files",
    next: &["stop it, and give it a new disk: kvcli member replace NAME NAME=HOST:PORT"],
};
/// The health problem of a node that accepts no writes until its disk has space.
pub const DISK_FULL: Rule =
    Rule { severity: Severity::Unfit, summary: "its disk is full", next: FREE_DISK };
const BEHIND: Rule = Rule {
    severity: Severity::Unfit,
    summary: "it is behind",
    next: &["wait for it: kvcli wait --all"],
};
const AWAITS_SNAPSHOT: Rule = Rule {
    severity: Severity::Unfit,
    summary: "it is behind, and waits for a snapshot",
    next: &[
        "wait for it: kvcli wait --all",
        "if nothing arrives, see whether the leader reaches its peer address: kvcli member list",
    ],
};
const CUT_OFF: Rule =
    Rule { severity: Severity::Unfit, summary: "it cannot reach another voter", next: CHECK_LINKS };
/// The health problem of a node that refuses writes that would exceed its `--max-data-bytes`.
pub const MEMORY_FULL: Rule =
    Rule { severity: Severity::Refusing, summary: "its memory is full", next: FREE_MEMORY };
const MEMORY_TOO_SMALL: Rule = Rule {
    severity: Severity::AtRisk,
    summary: "it has less memory than the data needs",
    next: &[
        "see which keys fill it: kvcli du",
        "give it more memory, or delete keys: kvcli delete --prefix P",
        "then limit all members to a quarter of the smallest memory, so that writes are refused in \
         time: kvnode run --max-data-bytes SIZE",
    ],
};
const MEMORY_NEARLY_TOO_SMALL: Rule = Rule {
    severity: Severity::Warning,
    summary: "the data is about to outgrow its memory",
    ..MEMORY_TOO_SMALL
};
const AUDIT_STALLED: Rule = Rule {
    severity: Severity::Refusing,
    summary: "it cannot write its audit log, and refuses writes once too many lines wait",
    next: &[
        "free space on the disk with the file of --audit-log; the node resumes automatically: df \
         FILE",
        "if it leads, let another member lead: kvcli transfer-leader",
    ],
};
const CERTIFICATE_REFUSED: Rule = Rule {
    severity: Severity::Refusing,
    summary: "others refuse its certificate; its log says why",
    next: &["issue a new one where the CA is kept: kvnode certs node NAME HOST", COPY_CERTIFICATE],
};
const WOULD_NOT_START: Rule = Rule {
    severity: Severity::AtRisk,
    summary: "it would not start again",
    next: &[
        "keep it running, and correct that. This finding then ends within seconds: kvcli doctor",
    ],
};
const DOUBTFUL_SETTINGS: Rule = Rule {
    severity: Severity::Warning,
    summary: "a setting is unsafe or ignored",
    next: &["correct that, and restart it if a setting has changed: kvnode config show"],
};
const NO_ADMIN: Rule = Rule {
    severity: Severity::Warning,
    summary: "the cluster has users but no admin, so clients without a role may do everything",
    next: &["choose a user whose token or certificate you have: kvcli user grant USER admin --all"],
};
const CERTIFICATE_EXPIRES: Rule =
    Rule { severity: Severity::Warning, summary: "its certificate expires soon", next: RENEW };
const DISK_NEARLY_FULL: Rule =
    Rule { severity: Severity::Warning, summary: "its disk is nearly full", next: FREE_DISK };
const MEMORY_NEARLY_FULL: Rule =
    Rule { severity: Severity::Warning, summary: "its memory is nearly full", next: FREE_MEMORY };
const STALLED_DISK: Rule = Rule {
    severity: Severity::Unfit,
    summary: "its disk does not answer",
    next: &[
        "see what the kernel says about the disk: dmesg --level=err,warn",
        "if the disk does not come back, replace the member: kvcli member replace NAME \
         NAME=HOST:PORT",
    ],
};
const AIO_REFUSED: Rule = Rule {
    severity: Severity::Warning,
    summary: "the kernel refuses it Linux AIO, so it answers nobody while it waits for its disk",
    next: &[
        "allow the system calls of @aio in its unit or container: systemctl cat kvnode@NAME",
        "see whether other programs have used up the limit: sysctl fs.aio-nr fs.aio-max-nr",
    ],
};
const SLOW_DISK: Rule = Rule {
    severity: Severity::Warning,
    summary: "its disk is slow",
    next: &[
        "see what else uses the disk, or give the node a faster one: iostat -x 1",
        "measure what clients see: kvcli bench --clients 1 --keys 1",
    ],
};
const CLOCK_DIFFERS: Rule = Rule {
    severity: Severity::Warning,
    summary: "its clock differs from those of other members",
    next: &["see whether the machines synchronise their time: timedatectl"],
};
const LABELS_AHEAD: Rule = Rule {
    severity: Severity::Warning,
    summary: "the times in the history are in the future, because clocks were ahead",
    next: &[
        "until that time has passed, give positions instead of times: kvcli history KEY",
        "or, if you need no old value of any key, drop the whole history: kvcli compact now",
    ],
};
const SLOW_MEMBER: Rule = Rule {
    severity: Severity::Warning,
    summary: "a member is slower than the writers, and falls ever further behind",
    next: &[
        "give that member a faster disk or link. It catches up by itself once clients write less: \
         kvcli wait --all",
    ],
};
const SLOW_LINK: Rule = Rule {
    severity: Severity::Warning,
    summary: "its link to a peer is slow",
    next: &[
        "check the network between the peer addresses, and the load of both machines: kvcli member \
         list",
        "if the distance is intended, nothing has to change; a minimum timeout of five round \
         trips, in ticks of 10 ms, ends this warning: kvnode run --election-ticks N",
    ],
};
/// The health problem of a node that has met a node of another cluster, for example one that was
/// restored from a backup.
pub const OTHER_CLUSTER: Rule = Rule {
    severity: Severity::Warning,
    summary: "it meets a node of another cluster",
    next: &[
        "delete nothing, since both may have writes that the other lacks. A lone member was \
         probably restored or initialised by mistake; high positions do not mean newer data. Save \
         and compare the keys of each: kvcli --endpoints ADDRESS dump --stale",
        "stop the nodes of the cluster that you give up, and move their data directories away. \
         Started empty, they log the command that admits them. Then: kvcli wait --all",
    ],
};
const COPY_ON_WRITE: Rule = Rule {
    severity: Severity::Warning,
    summary: "its data is on a copy-on-write file system, where a full disk can stop it",
    next: &["stop it, and move its data directory to ext4 or XFS: df -T DIR"],
};

const SHORT_HISTORY: Rule = Rule {
    severity: Severity::Warning,
    summary: "the history of the busiest keys is shorter than its age",
    next: &[
        "write less, or give the history the memory, disk or size that it lacks: kvcli cluster \
         history 1GiB",
        "if watches and lists need less time: kvcli cluster history --age 1m",
    ],
};

/// A problem that was found in a node's status.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Finding {
    /// The kind of problem.
    pub rule: &'static Rule,
    /// A detailed description, which is shown instead of the rule's summary.
    text: Option<String>,
}

impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.text.as_deref().unwrap_or(self.rule.summary))
    }
}

/// The facts that [`findings`] needs besides the status of the node.
#[derive(Clone, Copy, Default, Debug)]
pub struct Context<'a> {
    /// The node lacks at least this many entries that it should have applied by now.
    pub entries_behind: u64,
    /// Members that are down or without a leader. It is not this node's fault if it cannot reach
    /// them.
    pub absent: &'a [raft::NodeId],
    /// The current time, in seconds since 1970.
    pub now_s: u64,
}

/// Whether the memory limit `bytes` is more than a sixteenth below `other_bytes`. Both are values
/// of `--max-data-bytes`, whose defaults differ slightly even on equal machines.
pub fn is_clearly_less_memory(bytes: u64, other_bytes: u64) -> bool {
    bytes.saturating_add(bytes / 16) < other_bytes
}

/// Returns all problems of a node, the most serious first.
pub fn findings(node: &NodeStatus, context: Context<'_>) -> Vec<Finding> {
    let setup = &node.setup;
    let behind = context.entries_behind;
    let mut found = Vec::new();
    let mut add = |rule, text| found.push(Finding { rule, text });
    // Each of these problems usually causes the later ones, so only the first is reported.
    if let Some(index) = setup.integrity.contradicted_at {
        let text = format!("{}: their logs differ at position {}", CONTRADICTED.summary, index.0);
        add(&CONTRADICTED, Some(text));
    } else if !node.refused.is_empty() && (node.leader.is_none() || behind > 0) {
        add(&REFUSED, Some(format!("refused by the others: {}", node.refused)));
    } else if setup.refilling {
        let rule = if node.leader.is_some() { &REFILLING } else { &NO_SOURCE };
        add(rule, Some(format!("{}. {}", rule.summary, setup.damage)));
    } else if let Some(ms) = setup.integrity.cut_wait_ms.filter(|_| node.leader.is_none()) {
        let seconds = ms.div_ceil(1000);
        let text = format!("{}: {seconds} s more once a majority is up", AWAITS_VOTERS.summary);
        add(&AWAITS_VOTERS, Some(text));
    } else if node.leader.is_none() {
        add(&NO_LEADER, None);
    } else if let Some(peer) = node
        .members
        .iter()
        .find(|peer| setup.unreached.contains(&peer.id) && !context.absent.contains(&peer.id))
    {
        add(&CUT_OFF, Some(format!("it cannot reach {}", peer.name)));
    } else if behind > 0 && !node.disk_full && setup.awaited_snapshot.is_none() {
        add(
            &BEHIND,
            Some(format!("{behind} {} behind", if behind == 1 { "entry" } else { "entries" })),
        );
    }
    if let Some(snapshot) = setup.awaited_snapshot.filter(|_| !node.disk_full) {
        add(&AWAITS_SNAPSHOT, Some(format!("{}: {snapshot}", AWAITS_SNAPSHOT.summary)));
    }

    // The present snapshot and log are on the disk already, so they need no free space.
    let needed = node
        .snapshot_bytes
        .saturating_mul(2)
        .saturating_add(LOG_SPACE_BYTES)
        .saturating_sub(node.log_bytes);
    if node.disk_full {
        add(&DISK_FULL, None);
    } else if let Some(free) = setup.disk_free_bytes.filter(|free| *free < needed) {
        add(
            &DISK_NEARLY_FULL,
            Some(format!(
                "its disk is nearly full: {}MiB are free, and snapshots may need {}MiB",
                free >> 20,
                needed >> 20
            )),
        );
    }
    let details = setup.details;
    let Measured { election_us, sync_us, round_trips } = &setup.measured;
    let takes = |us: u64| {
        format!("takes {} ms; its election timeout is {} ms", us / 1000, election_us / 1000)
    };
    let (far_peers, round_trips_us): (Vec<&str>, Vec<u64>) = round_trips
        .iter()
        .filter(|trip| setup.election_us / TIMEOUT_FACTOR < trip.took_us)
        .filter_map(|trip| {
            Some((&*node.members.iter().find(|peer| peer.id == trip.peer)?.name, trip.took_us))
        })
        .unzip();
    if let Some(takes) = round_trips_us.into_iter().max().map(takes) {
        let names = far_peers.join(" and ");
        add(&SLOW_LINK, Some(format!("its link to {names} is slow: a round trip {takes}")));
    }
    if STALLED_DISK_MS <= setup.disk.stalled_ms {
        let seconds = setup.disk.stalled_ms / 1000;
        add(&STALLED_DISK, Some(format!("its disk has not answered for {seconds} s")));
    } else if SLOW_SYNC_US < *sync_us {
        add(&SLOW_DISK, Some(format!("its disk is slow: a sync {}", takes(*sync_us))));
    } else if SLOW_READ_US < details.read_us {
        add(&SLOW_DISK, Some(format!("its disk is slow: a read {}", takes(details.read_us))));
    } else if SLOW_SYNC_US < node.fsync_us_p99 && SYNCS_COUNT_AFTER_MS <= node.uptime_ms {
        add(
            &SLOW_DISK,
            Some(format!(
                "its disk was slow at times in the last ten minutes: one sync in a hundred took {} \
                 ms or longer",
                node.fsync_us_p99 / 1000
            )),
        );
    }
    if !setup.refilling && !setup.damage.is_empty() {
        let rule = if node.disk_full { &NO_SPACE_TO_REPAIR } else { &DAMAGED };
        add(rule, Some(format!("{}: {}", rule.summary, setup.damage)));
    }
    if let Some(after) = setup.integrity.unverified_after {
        let text = format!(
            "{}: if that was damage, and not a torn write, writes after position {} may be lost",
            UNVERIFIED.summary, after.0
        );
        add(&UNVERIFIED, Some(text));
    }
    if BAD_DISK_REPAIRS <= setup.repairs {
        add(
            &BAD_DISK,
            Some(format!("{}: {} repairs in the last day", BAD_DISK.summary, setup.repairs)),
        );
    }
    if details.clock_ahead_ms != 0 {
        let seconds = details.clock_ahead_ms.unsigned_abs() as f64 / 1000.0;
        let side = if details.clock_ahead_ms > 0 { "ahead of" } else { "behind" };
        let mut text = format!("its clock is {seconds:.1} s {side} other members' clocks");
        if details.is_time_disputed {
            text += "; no majority tells which is right, so questions by time are refused";
        }
        add(&CLOCK_DIFFERS, Some(text));
    }
    if details.labels_ahead_ms > 0 && node.leader == Some(node.id) {
        let seconds = details.labels_ahead_ms / 1000;
        add(&LABELS_AHEAD, Some(format!("{}: {seconds} s remain", LABELS_AHEAD.summary)));
    }
    if let Some(peer) = node.members.iter().find(|peer| Some(peer.id) == details.slow_member) {
        add(&SLOW_MEMBER, Some(format!("{}: {}", SLOW_MEMBER.summary, peer.name)));
    }
    if setup.audit_stalled {
        add(&AUDIT_STALLED, None);
    }
    if !setup.foreign_peers.is_empty() {
        let peers = setup.foreign_peers.join(", ");
        add(&OTHER_CLUSTER, Some(format!("{}: {peers}", OTHER_CLUSTER.summary)));
    }
    if setup.disk.is_aio_refused {
        add(&AIO_REFUSED, None);
    }
    if setup.copy_on_write {
        add(&COPY_ON_WRITE, None);
    }
    // All nodes have the same history, so one of them reports it.
    if setup.history.is_short && node.leader == Some(node.id) {
        let wire::HistoryStatus { age_ms, wanted_age_ms, budget_bytes, limited_by, .. } =
            setup.history;
        let age_s = age_ms / 1000;
        let wanted_s = wanted_age_ms / 1000;
        let mib = budget_bytes.div_ceil(1 << 20);
        let text = format!(
            "the history of the busiest keys lasts {age_s} s instead of {wanted_s} s: it is \
             limited to {mib}MiB by {limited_by}"
        );
        add(&SHORT_HISTORY, Some(text));
    }

    // All members know the same archives, so one of them reports them.
    if node.leader == Some(node.id) {
        for text in setup.archives.iter().filter_map(archives::describe_if_old) {
            add(&archives::OLD_ARCHIVE, Some(text));
        }
    }

    // Memory is nearly full above four fifths, and full once the largest write no longer fits.
    if let Some(max) = node.max_data_bytes.filter(|max| max / 5 * 4 < node.data_bytes) {
        let is_full = max.saturating_sub(node.data_bytes) < (KEY_LEN_MAX + VALUE_LEN_MAX) as u64;
        // Only the leader refuses writes. A follower has to store whatever is committed.
        let is_smaller = is_clearly_less_memory(max, details.leader_max_data_bytes);
        let (rule, effect) = if is_smaller {
            let rule = if is_full { &MEMORY_TOO_SMALL } else { &MEMORY_NEARLY_TOO_SMALL };
            (rule, "its leader accepts more, so it may run out of memory and stop")
        } else if is_full {
            (&MEMORY_FULL, "it refuses writes that do not fit")
        } else {
            (&MEMORY_NEARLY_FULL, "beyond that it refuses writes")
        };
        add(
            rule,
            Some(format!(
                "keys and values take {}MiB of {}MiB; {effect}",
                node.data_bytes.div_ceil(1 << 20),
                max.div_ceil(1 << 20)
            )),
        );
    } else if let Some(memory) = details.memory_bytes.filter(|bytes| bytes / 3 < node.data_bytes) {
        // Its limit is too high for its machine. To install a snapshot, it holds the data twice.
        let text = format!(
            "keys and values take {}MiB, and its whole memory is {}MiB, so it may run out and stop",
            node.data_bytes >> 20,
            memory >> 20
        );
        add(&MEMORY_NEARLY_TOO_SMALL, Some(text));
    }
    if !setup.warnings.is_empty() {
        add(&DOUBTFUL_SETTINGS, Some(setup.warnings.clone()));
    }
    // All members have the same users, so one finding is enough.
    if setup.lacks_admin && node.leader == Some(node.id) {
        add(&NO_ADMIN, None);
    }
    let valid_s = setup.certificate_until_s.map(|until_s| until_s.saturating_sub(context.now_s));
    // The check also fails for a certificate that others refuse, which has a rule of its own.
    if !setup.start_error.is_empty() && valid_s != Some(0) {
        add(&WOULD_NOT_START, Some(format!("{}: {}", WOULD_NOT_START.summary, setup.start_error)));
    }
    match valid_s {
        Some(0) => add(&CERTIFICATE_REFUSED, None),
        Some(left_s) if left_s < CERTIFICATE_WARNING_S => add(
            &CERTIFICATE_EXPIRES,
            Some(format!("its certificate expires in {} days", left_s / DAY_S)),
        ),
        _ => {}
    }
    found.sort_by_key(|finding| finding.rule.severity);
    found
}
