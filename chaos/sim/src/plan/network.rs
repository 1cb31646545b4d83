//! The quality of the links between nodes, apart from temporary faults. Part of a plan.

use std::collections::BTreeSet;

use fastrand::Rng;
use node::LINK_OUTPUT_BYTES_MAX;

use crate::faults::kind::FaultKind;

/// The most bytes of a frame that arrive at once, as in the longest TCP segment that a kernel hands
/// over.
const PART_LEN: u64 = 64 << 10;

/// The delays, losses and bandwidth of one directed link.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct LinkQuality {
    /// The shortest delay of a message.
    pub base_us: u64,
    /// The longest random delay that is added to `base_us`.
    pub jitter_us: u64,
    /// Lost messages per thousand.
    pub loss_permille: u32,
    /// Duplicated messages per thousand.
    pub duplicate_permille: u32,
    /// The bandwidth of the link, or `None` if it is unlimited.
    pub bytes_per_ms: Option<u64>,
}

/// The network settings of a run.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct NetworkPlan {
    /// Whether connections deliver messages in order and once, as TCP does. Otherwise each message
    /// may be lost, duplicated or reordered.
    pub in_order: bool,
    /// Whether messages are also delivered after a restart of their receiver. This applies only
    /// without `in_order`.
    pub past_incarnations: bool,
    /// Whether the three connections from one node to another share the bandwidth of their link.
    pub shared_line: bool,
    /// The limit of the bytes in transit on one connection; messages beyond it are dropped.
    pub queue_bytes_max: u64,
    /// The length in bytes above which a frame arrives in parts, however fast its link is.
    pub part_len: u64,
    /// The quality of each directed link. The link from `a` to `b` is at `a * node_count + b`.
    pub links: Vec<LinkQuality>,
}

impl LinkQuality {
    /// A link between two machines in one local network.
    pub const GOOD: LinkQuality = LinkQuality {
        base_us: 50,
        jitter_us: 950,
        loss_permille: 0,
        duplicate_permille: 0,
        bytes_per_ms: None,
    };

    fn draw(rng: &mut Rng, kinds: &BTreeSet<FaultKind>) -> LinkQuality {
        let has = |kind: FaultKind| kinds.contains(&kind);
        let (base_us, jitter_us) = match rng.u32(0..12) {
            _ if !has(FaultKind::Delays) => {
                (LinkQuality::GOOD.base_us, LinkQuality::GOOD.jitter_us)
            }
            0 => (rng.u64(50_000..200_000), rng.u64(1_000..20_000)),
            1 | 2 => (rng.u64(1_000..20_000), rng.u64(1_000..60_000)),
            _ => (rng.u64(50..5_000), rng.u64(500..20_000)),
        };
        LinkQuality {
            base_us,
            jitter_us,
            loss_permille: if has(FaultKind::Loss) && rng.u32(0..4) > 0 {
                rng.u32(0..150)
            } else {
                0
            },
            duplicate_permille: if has(FaultKind::Reordering) && rng.bool() {
                rng.u32(0..100)
            } else {
                0
            },
            bytes_per_ms: (has(FaultKind::Queues) && rng.bool()).then(|| rng.u64(20..500)),
        }
    }
}

impl NetworkPlan {
    /// Returns a network with fast, lossless links and in-order delivery.
    pub fn good(node_count: usize) -> NetworkPlan {
        NetworkPlan {
            in_order: true,
            past_incarnations: false,
            shared_line: false,
            queue_bytes_max: LINK_OUTPUT_BYTES_MAX as u64,
            part_len: PART_LEN,
            links: vec![LinkQuality::GOOD; node_count * node_count],
        }
    }

    pub(crate) fn draw(
        rng: &mut Rng,
        node_count: usize,
        kinds: &BTreeSet<FaultKind>,
    ) -> NetworkPlan {
        let in_order = !kinds.contains(&FaultKind::Reordering);
        let has_queues = kinds.contains(&FaultKind::Queues);
        // Most links of a seed are the same, or all are different.
        let usual = LinkQuality::draw(rng, kinds);
        let differ = rng.bool();
        let link = |rng: &mut Rng| {
            if differ || rng.u32(0..8) == 0 { LinkQuality::draw(rng, kinds) } else { usual }
        };
        NetworkPlan {
            in_order,
            past_incarnations: !in_order && rng.bool(),
            shared_line: has_queues && rng.bool(),
            queue_bytes_max: if has_queues {
                rng.u64(2_000..100_000)
            } else {
                LINK_OUTPUT_BYTES_MAX as u64
            },
            part_len: PART_LEN,
            links: (0..node_count * node_count).map(|_| link(rng)).collect(),
        }
    }
}
