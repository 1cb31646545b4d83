//! Every order of events of two clients that buffer transactions on the same two keys, and of
//! somebody who writes them without a claim. Clients and cluster are reduced to the rules that make
//! buffering safe (docs/guide/caches.md). Each rule is also broken once, which the search must
//! notice.

use std::collections::{BTreeSet, HashSet};

/// The protocol to check: the real one, or a variant with one rule broken.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Rules {
    AsTheyAre,
    /// A broken variant: the buffer is flushed even if another client has reserved the keys
    /// meanwhile.
    NoCheck,
    /// A broken variant: a flush is accepted under any reservation of the keys by its client, not
    /// only the one under which it was buffered.
    AnyClaim,
    /// A broken variant: a client trusts values that it cached before it reserved the keys.
    OldContent,
    /// A broken variant: a client's reservation of the keys expires in the cluster before the
    /// client's clock says so.
    LateClock,
    /// A broken variant: a flush writes the model's two keys in separate log entries, instead of
    /// atomically.
    InParts,
}

/// How often clients may reserve the keys in one run of the model. Each reservation gets a new
/// number.
const CLAIMS_MAX: u8 = 3;
/// The highest value of the counter in the keys, which keeps the search finite.
const SUM_MAX: u8 = 3;

/// A flush on its way to the cluster. It may be delayed or lost, but is applied at most once.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
struct Flush {
    client: usize,
    claim: u8,
    /// The value of the counter on which the flushed transactions were based.
    read: u8,
    sums: [Option<u8>; 2],
}

#[derive(Clone, Copy, PartialEq, Eq, Hash, Default, Debug)]
struct Client {
    /// The number of the client's reservation of the keys, until its own clock says that it may
    /// have expired.
    claim: Option<u8>,
    /// The cached value of the counter, which both keys hold.
    known: Option<u8>,
    /// The result of the client's transactions that are not flushed yet.
    buffered: Option<Buffer>,
}

/// The value that buffered transactions have given the counter, and the reservation of the keys
/// that they ran under.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
struct Buffer {
    claim: u8,
    sum: u8,
}

#[derive(Clone, PartialEq, Eq, Hash, Default, Debug)]
struct World {
    /// The committed values of the model's two keys, which hold the same counter and so must be
    /// equal.
    sums: [u8; 2],
    /// The number of the reservation of the keys that the cluster honours, and its client.
    claim: Option<(u8, usize)>,
    last_claim: u8,
    clients: [Client; 2],
    flushes: BTreeSet<Flush>,
}

impl World {
    /// Returns the safety rule that this state violates, if any.
    fn fault(&self) -> Option<&'static str> {
        let is_old = |client: &Client| {
            client.claim.is_some() && client.known.is_some_and(|known| [known; 2] != self.sums)
        };
        if self.sums[0] != self.sums[1] {
            return Some("half of a transaction is seen");
        }
        self.clients.iter().any(is_old).then_some("an old value is read from memory")
    }

    /// Returns all states that one more event can lead to. Fails if such an event loses a write.
    fn next(&self, rules: Rules) -> Result<Vec<World>, &'static str> {
        let mut next = Vec::new();
        let mut after = |change: &dyn Fn(&mut World)| {
            let mut world = self.clone();
            change(&mut world);
            next.push(world);
        };
        if self.claim.is_none() && self.sums[0] < SUM_MAX {
            // somebody writes without a claim
            after(&|world| world.sums = world.sums.map(|sum| sum + 1));
        }
        for (number, client) in self.clients.iter().enumerate() {
            let of = move |world: &mut World, change: &dyn Fn(&mut Client)| {
                change(&mut world.clients[number])
            };
            let is_claimed = self.claim.is_some_and(|(_, owner)| owner == number);
            if self.claim.is_none() && client.claim.is_none() && self.last_claim < CLAIMS_MAX {
                after(&|world| {
                    world.last_claim += 1;
                    world.claim = Some((world.last_claim, number));
                    let claim = world.last_claim;
                    let keeps = rules == Rules::OldContent;
                    of(world, &|client| {
                        client.claim = Some(claim);
                        client.known = client.known.filter(|_| keeps);
                    });
                });
            }
            // The claim ends: the client has let go, or its time is over.
            if is_claimed && (client.claim.is_none() || rules == Rules::LateClock) {
                after(&|world| world.claim = None);
            }
            if client.claim.is_some() {
                after(&|world| of(world, &|client| client.claim = None));
                let sums = self.sums;
                after(&|world| of(world, &|client| client.known = Some(sums[0])));
            }
            if let (Some(claim), Some(known)) = (client.claim, client.known)
                && client
                    .buffered
                    .is_none_or(|buffer| buffer.claim == claim && buffer.sum < SUM_MAX)
                && known < SUM_MAX
            {
                after(&|world| {
                    of(world, &|client| {
                        let sum = client.buffered.map_or(known, |buffer| buffer.sum) + 1;
                        client.buffered = Some(Buffer { claim, sum });
                    })
                });
            }
            if let (Some(Buffer { claim, sum }), Some(read)) = (client.buffered, client.known) {
                // The client writes its buffer, gets the answer, and goes on.
                if self.claim == Some((claim, number)) {
                    after(&|world| {
                        world.sums = [sum; 2];
                        of(world, &|client| {
                            client.known = Some(sum);
                            client.buffered = None;
                        });
                    });
                }
                // Or no answer comes: it forgets everything, and its write may still arrive.
                let whole = Flush { client: number, claim, read, sums: [Some(sum); 2] };
                let parts = [
                    Flush { sums: [Some(sum), None], ..whole },
                    Flush { sums: [None, Some(sum)], ..whole },
                ];
                after(&|world| {
                    world.clients[number] = Client::default();
                    if rules == Rules::InParts {
                        world.flushes.extend(parts)
                    } else {
                        world.flushes.extend([whole])
                    }
                });
            }
        }
        for flush in &self.flushes {
            let holds = match rules {
                Rules::NoCheck => true,
                Rules::AnyClaim => self.claim.is_some_and(|(_, owner)| owner == flush.client),
                _ => self.claim == Some((flush.claim, flush.client)),
            };
            let is_whole = flush.sums.iter().all(Option::is_some);
            if holds && is_whole && self.sums != [flush.read; 2] {
                return Err("a write of somebody else is lost");
            }
            after(&|world| {
                world.flushes.remove(flush);
                if holds {
                    world.sums = [0, 1].map(|key| flush.sums[key].unwrap_or(world.sums[key]));
                }
            });
        }
        Ok(next)
    }
}

/// Explores all reachable states. Returns their number, or the first violation.
fn search(rules: Rules) -> Result<usize, &'static str> {
    let mut seen = HashSet::from([World::default()]);
    let mut left = vec![World::default()];
    while let Some(world) = left.pop() {
        for next in world.next(rules)? {
            if let Some(fault) = next.fault() {
                return Err(fault);
            }
            if seen.insert(next.clone()) {
                left.push(next);
            }
        }
    }
    Ok(seen.len())
}

#[test]
fn buffered_transactions_are_atomic_and_lose_nothing_in_any_order_of_events() {
    let count = search(Rules::AsTheyAre).expect("the rules are enough");
    assert!(count > 1_000, "{count}");
}

#[test]
fn the_model_checker_finds_a_violation_for_each_broken_buffering_rule() {
    let lost = "a write of somebody else is lost";
    let old = "an old value is read from memory";
    let half = "half of a transaction is seen";
    for (rules, fault) in [
        (Rules::NoCheck, lost),
        (Rules::AnyClaim, old),
        (Rules::OldContent, old),
        (Rules::LateClock, old),
        (Rules::InParts, half),
    ] {
        assert_eq!(search(rules), Err(fault), "{rules:?}");
    }
}
