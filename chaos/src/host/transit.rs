//! Delays, drops, duplicates and reorders packets according to the policy of their link. It does no
//! I/O.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::net::Ipv4Addr;
use std::time::{Duration, Instant};

use fastrand::Rng;

use super::link::{Counters, Policy, RATE_QUEUE, REORDER_HOLD};

/// The state of all links, and the packets in transit on them.
#[derive(Debug)]
pub(super) struct Links {
    pub(super) addresses: Vec<Ipv4Addr>,
    /// The state of each directed link, ordered by sending host, then by receiving host.
    all: Vec<Link>,
    /// Packets in transit, the next to arrive first.
    pub(super) flights: BinaryHeap<Reverse<Flight>>,
    /// The number of packets that have passed, on all links.
    count: u64,
    random: Rng,
}

#[derive(Clone, Debug)]
struct Link {
    policy: Policy,
    counters: Counters,
    /// The scheduled arrival of the newest packet that is delivered in order. Later packets are not
    /// scheduled before it, so that jitter reorders nothing.
    last_due: Instant,
    /// The time at which a rate-limited link will have transmitted all its queued packets.
    sent_at: Instant,
    /// The number of packets in transit on this link.
    in_transit: usize,
    /// The highest sequence number among the packets that have arrived, by which reordering is
    /// detected.
    newest: u64,
}

/// What a link's policy does with a packet.
#[derive(PartialEq, Eq, Debug)]
enum PacketAction {
    Dropped,
    /// The packet is dropped, and its connection is reset.
    Reset,
    /// The packet arrives at each of these instants.
    Due(Vec<Instant>),
}

impl Links {
    pub(super) fn new(addresses: Vec<Ipv4Addr>, seed: u64) -> Links {
        let now = Instant::now();
        let link = Link {
            policy: Policy::default(),
            counters: Counters::default(),
            last_due: now,
            sent_at: now,
            in_transit: 0,
            newest: 0,
        };
        let all = vec![link; addresses.len() * addresses.len()];
        Links { addresses, all, flights: BinaryHeap::new(), count: 0, random: Rng::with_seed(seed) }
    }

    fn at(&self, from: usize, to: usize) -> usize {
        from * self.addresses.len() + to
    }

    /// Replaces the faults of the link from `from` to `to`. If the link gets faster, packets in
    /// transit wait no longer than its new delay.
    pub(super) fn set(&mut self, from: usize, to: usize, policy: Policy, now: Instant) {
        let at = self.at(from, to);
        let link = &mut self.all[at];
        let is_eased = link.policy.is_slower_than(&policy);
        link.policy = policy;
        if !is_eased {
            return;
        }
        let latest = now + policy.delay;
        link.last_due = link.last_due.min(latest);
        link.sent_at = link.sent_at.min(now);
        let mut flights = std::mem::take(&mut self.flights).into_vec();
        for Reverse(flight) in
            flights.iter_mut().filter(|Reverse(flight)| (flight.from, flight.to) == (from, to))
        {
            // the order is kept: of two packets due at once, the first sent arrives first
            flight.due = flight.due.min(latest);
        }
        self.flights = flights.into();
    }

    /// Returns the packet counters of a link since its creation. The delay of packets in transit
    /// counts up to now.
    pub(super) fn counters(&self, from: usize, to: usize, now: Instant) -> Counters {
        let mut counters = self.all[self.at(from, to)].counters;
        let in_transit =
            self.flights.iter().filter(|Reverse(flight)| (flight.from, flight.to) == (from, to));
        for Reverse(flight) in in_transit {
            counters.add_delay(now.saturating_duration_since(flight.sent));
        }
        counters
    }

    /// Applies a link's faults to a packet that host `from` has sent, and returns what the caller
    /// must do with it now. That is `Nothing` if the packet was dropped or queued for later.
    pub(super) fn accept(
        &mut self,
        from: usize,
        to: usize,
        packet: &[u8],
        now: Instant,
    ) -> ImmediateAction {
        let times = match self.decide(from, to, packet, now) {
            PacketAction::Dropped => return ImmediateAction::Nothing,
            PacketAction::Reset => return ImmediateAction::Reset,
            PacketAction::Due(times) => times,
        };
        let at = self.at(from, to);
        self.count += 1;
        // A packet behind a waiting one waits too, so that the order is kept.
        if self.all[at].in_transit == 0 && times.iter().all(|due| *due <= now) {
            self.all[at].newest = self.count;
            return ImmediateAction::Arrives { times: times.len() };
        }
        self.all[at].in_transit += times.len();
        let flight = |due| {
            Reverse(Flight {
                due,
                number: self.count,
                sent: now,
                from,
                to,
                packet: packet.to_vec(),
            })
        };
        self.flights.extend(times.into_iter().map(flight));
        ImmediateAction::Nothing
    }

    /// Removes the next packet that is due. Returns it unless the link has been cut since: a cut
    /// affects packets in transit too.
    pub(super) fn land(&mut self, now: Instant) -> Option<Flight> {
        loop {
            if self.flights.peek().is_none_or(|Reverse(flight)| flight.due > now) {
                return None;
            }
            let Reverse(flight) = self.flights.pop().expect("just seen");
            let at = self.at(flight.from, flight.to);
            let Link { policy, counters, in_transit, newest, .. } = &mut self.all[at];
            *in_transit -= 1;
            counters.add_delay(now.saturating_duration_since(flight.sent));
            if !policy.cut {
                counters.reordered += u64::from(flight.number < *newest);
                *newest = flight.number.max(*newest);
                return Some(flight);
            }
            counters.cut += 1;
        }
    }

    /// Decides by the link's policy whether and when a packet arrives, and counts the decision.
    fn decide(&mut self, from: usize, to: usize, packet: &[u8], now: Instant) -> PacketAction {
        let at = self.at(from, to);
        let Link { policy, counters, last_due, sent_at, .. } = &mut self.all[at];
        if policy.cut {
            counters.cut += 1;
            return PacketAction::Dropped;
        }
        if policy.reset {
            counters.reset += 1;
            return PacketAction::Reset;
        }
        let random = &mut self.random;
        let mut happens = |part: f64| part > 0.0 && random.f64() < part;
        if happens(policy.loss) {
            counters.lost += 1;
            return PacketAction::Dropped;
        }
        let copies = if happens(policy.duplicate) { 2 } else { 1 };
        let is_held = happens(policy.reorder);
        let mut due = now;
        if let Some(rate) = policy.rate {
            let waits = sent_at.saturating_duration_since(now);
            if waits > RATE_QUEUE {
                counters.queue_full += 1;
                return PacketAction::Dropped;
            }
            *sent_at = now + waits + time_to_send(packet.len(), rate);
            due = *sent_at;
        }
        due += policy.delay
            + policy.jitter.mul_f64(if policy.jitter.is_zero() { 0.0 } else { random.f64() });
        due = due.max(*last_due);
        if is_held {
            // Each has its own delay, so that these packets overtake each other too. `last_due`
            // stays, so that later ones overtake them.
            due += REORDER_HOLD.mul_f64(random.f64());
        } else {
            *last_due = due;
        }
        counters.passed += 1;
        counters.duplicated += copies - 1;
        PacketAction::Due((0..copies).map(|_| due).collect())
    }
}

fn time_to_send(len: usize, rate: u64) -> Duration {
    let nanos = len as u128 * 1_000_000_000 / u128::from(rate.max(1));
    Duration::from_nanos(u64::try_from(nanos).unwrap_or(u64::MAX))
}

/// What the switch must do at once with a packet that it has just received.
pub(super) enum ImmediateAction {
    Nothing,
    /// Reset the packet's connection.
    Reset,
    /// Deliver the packet this many times.
    Arrives {
        times: usize,
    },
}

/// A packet in transit. Ordered by arrival time, then by sending order.
#[derive(PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) struct Flight {
    pub(super) due: Instant,
    number: u64,
    sent: Instant,
    from: usize,
    pub(super) to: usize,
    pub(super) packet: Vec<u8>,
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: Duration = Duration::from_millis(1);

    /// Returns two hosts whose link from 0 to 1 has this policy, and the present time.
    fn links(policy: Policy) -> (Links, Instant) {
        let mut links = Links::new(vec![Ipv4Addr::LOCALHOST; 2], 7);
        let at = links.at(0, 1);
        links.all[at].policy = policy;
        (links, Instant::now())
    }

    /// Returns the arrival times of packets of a thousand bytes, sent a millisecond apart; in
    /// milliseconds, in order of sending.
    fn arrivals(policy: Policy, count: u32) -> (Vec<Vec<u128>>, Counters) {
        let (mut links, start) = links(policy);
        let due = |(decide, _)| match decide {
            PacketAction::Due(times) => {
                times.into_iter().map(|due| (due - start).as_millis()).collect()
            }
            PacketAction::Dropped | PacketAction::Reset => Vec::new(),
        };
        let actions: Vec<_> = (0..count)
            .map(|number| (links.decide(0, 1, &[0; 1000], start + MS * number), number))
            .collect();
        (actions.into_iter().map(due).collect(), links.all[1].counters)
    }

    #[test]
    fn a_link_without_a_fault_delivers_every_packet() {
        let (times, counters) = arrivals(Policy::default(), 3);
        assert_eq!(times, [[0], [1], [2]]);
        assert_eq!(counters, Counters { passed: 3, ..Counters::default() });
    }

    #[test]
    fn a_cut_link_drops_and_counts_packets_in_one_direction_only() {
        let (mut links, now) = links(Policy { cut: true, ..Policy::default() });
        assert_eq!(links.decide(0, 1, &[0; 40], now), PacketAction::Dropped);
        assert_eq!(
            links.decide(1, 0, &[0; 40], now),
            PacketAction::Due(vec![now.max(links.all[2].last_due)])
        );
        assert_eq!((links.all[1].counters.cut, links.all[2].counters.passed), (1, 1));
    }

    #[test]
    fn delay_and_jitter_do_not_reorder_packets() {
        let (times, _) = arrivals(Policy { delay: 30 * MS, ..Policy::default() }, 3);
        assert_eq!(times, [[30], [31], [32]]);
        let (times, counters) =
            arrivals(Policy { delay: 30 * MS, jitter: 50 * MS, ..Policy::default() }, 200);
        let times: Vec<u128> = times.into_iter().flatten().collect();
        assert!(times.is_sorted() && times.len() == 200, "{times:?}");
        let extra = |(number, time): (u128, &u128)| time - 30 - number;
        assert!((0..).zip(&times).any(|pair| extra(pair) > 20), "it varies: {times:?}");
        assert_eq!(counters.passed, 200);
    }

    /// Takes all packets that are due at `now`, and returns the first byte of each, in order of
    /// arrival.
    fn landed(links: &mut Links, now: Instant) -> Vec<u8> {
        std::iter::from_fn(|| links.land(now)).map(|flight| flight.packet[0]).collect()
    }

    #[test]
    fn healing_a_long_delay_releases_the_delayed_packets() {
        let (mut links, start) = links(Policy { delay: 40_000 * MS, ..Policy::default() });
        for number in 0..3 {
            assert!(matches!(
                links.accept(0, 1, &[number], start + MS * u32::from(number)),
                ImmediateAction::Nothing
            ));
        }
        assert!(landed(&mut links, start + 3000 * MS).is_empty());
        let counted = |links: &Links, after: u32| {
            let Counters { delayed, delayed_us, .. } = links.counters(0, 1, start + MS * after);
            (delayed, delayed_us / 1000)
        };
        assert_eq!(
            counted(&links, 3000),
            (3, 3000 + 2999 + 2998),
            "not what it might have come to"
        );

        links.set(0, 1, Policy::default(), start + 3000 * MS);
        // A packet that arrives before the switch has delivered them waits behind them.
        assert!(matches!(links.accept(0, 1, &[3], start + 3001 * MS), ImmediateAction::Nothing));
        assert_eq!(landed(&mut links, start + 3001 * MS), [0, 1, 2, 3]);
        assert!(matches!(
            links.accept(0, 1, &[4], start + 3002 * MS),
            ImmediateAction::Arrives { times: 1 }
        ));
        assert_eq!(counted(&links, 60_000), (3, 3001 + 3000 + 2999));
    }

    #[test]
    fn healing_one_of_two_delays_keeps_the_other() {
        let short = Policy { delay: 50 * MS, ..Policy::default() };
        let (mut links, start) = links(Policy { delay: 40_000 * MS, ..short });
        links.accept(0, 1, &[0], start);
        links.set(0, 1, short, start + 1000 * MS);
        links.accept(0, 1, &[1], start + 1010 * MS);
        assert!(landed(&mut links, start + 1049 * MS).is_empty());
        assert_eq!(landed(&mut links, start + 1059 * MS), [0]);
        assert_eq!(landed(&mut links, start + 1060 * MS), [1]);
    }

    #[test]
    fn healing_a_rate_limit_releases_the_queued_packets() {
        let (mut links, start) = links(Policy { rate: Some(10), ..Policy::default() });
        links.accept(0, 1, &[0; 1000], start);
        links.set(0, 1, Policy::default(), start + MS);
        assert_eq!(landed(&mut links, start + MS), [0]);
        assert!(matches!(
            links.accept(0, 1, &[1; 1000], start + MS),
            ImmediateAction::Arrives { times: 1 }
        ));
        links.set(0, 1, Policy { rate: Some(1_000_000), ..Policy::default() }, start + 2 * MS);
        links.accept(0, 1, &[2; 1000], start + 2 * MS);
        assert_eq!(landed(&mut links, start + 3 * MS), [2], "nor does what is sent later");
    }

    #[test]
    fn a_cut_drops_packets_in_transit() {
        let (mut links, start) = links(Policy { delay: 10 * MS, ..Policy::default() });
        links.accept(0, 1, &[0], start);
        links.set(0, 1, Policy { cut: true, delay: 10 * MS, ..Policy::default() }, start + MS);
        assert!(landed(&mut links, start + 10 * MS).is_empty());
        let counters = links.counters(0, 1, start + 99 * MS);
        assert_eq!((counters.cut, counters.delayed_us), (1, 10_000));
    }

    /// Sends `count` packets a millisecond apart over a link that reorders the fraction `part`.
    /// Returns their numbers in order of arrival, and how many were counted as reordered.
    fn order(part: f64, count: u8) -> (Vec<u8>, u64) {
        let (mut links, start) = links(Policy { reorder: part, ..Policy::default() });
        let mut order = Vec::new();
        for number in 0..count {
            let now = start + MS * u32::from(number);
            order.extend(landed(&mut links, now));
            if let ImmediateAction::Arrives { times } = links.accept(0, 1, &[number], now) {
                order.extend(vec![number; times]);
            }
        }
        order.extend(landed(&mut links, start + 1000 * MS));
        (order, links.all[1].counters.reordered)
    }

    #[test]
    fn reordered_packets_are_overtaken_and_counted() {
        for part in [0.1, 1.0] {
            let (order, reordered) = order(part, 200);
            let overtaken = (0..order.len())
                .filter(|place| order[..*place].iter().any(|before| *before > order[*place]))
                .count();
            assert_eq!(reordered, overtaken as u64, "{part}: {order:?}");
            let expected = if part < 0.5 { 5..50 } else { 100..200 };
            assert!(expected.contains(&overtaken), "{part}: {overtaken} were overtaken");
            assert_eq!(order.len(), 200, "nothing is lost");
        }
    }

    #[test]
    fn a_held_back_packet_that_nothing_overtakes_is_not_counted_as_reordered() {
        assert_eq!(order(1.0, 1), (vec![0], 0));
    }

    #[test]
    fn loss_and_duplication_have_the_requested_rate() {
        let (times, counters) =
            arrivals(Policy { loss: 0.3, duplicate: 0.5, ..Policy::default() }, 1000);
        let lost = times.iter().filter(|times| times.is_empty()).count();
        let twice = times.iter().filter(|times| times.len() == 2).count();
        assert!(
            (250..350).contains(&lost) && (280..420).contains(&twice),
            "{lost} lost, {twice} twice"
        );
        assert_eq!((counters.lost, counters.duplicated), (lost as u64, twice as u64));
    }

    #[test]
    fn a_rate_limited_link_spaces_packets_out_and_drops_them_when_its_queue_is_full() {
        // A thousand bytes take ten milliseconds, and one is sent per millisecond.
        let (times, counters) = arrivals(Policy { rate: Some(100_000), ..Policy::default() }, 100);
        assert_eq!(times[..3], [[10], [20], [30]]);
        let bound = RATE_QUEUE.as_millis() + 10 + 100;
        assert!(times.iter().flatten().all(|time| *time <= bound), "{times:?}");
        assert!(
            counters.queue_full > 0 && counters.queue_full + counters.passed == 100,
            "{counters:?}"
        );
    }

    #[test]
    fn the_same_seed_gives_the_same_losses() {
        let policy = Policy { loss: 0.5, jitter: 10 * MS, ..Policy::default() };
        let (a, _) = arrivals(policy, 50);
        let (b, _) = arrivals(policy, 50);
        // `last_due` begins at an instant of its own, which only the first packet can meet.
        assert_eq!(a[1..], b[1..]);
    }
}
