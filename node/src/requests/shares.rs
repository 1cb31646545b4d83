//! Each user's share of what a node has: memory, places in tables, and time.
//!
//! **Memory and places.** A user gets more of a resource only while it holds less than is still
//! free (dynamic thresholds, Choudhury and Hahne 1998). So one user gets half at most, the next one
//! half of the rest, and a user who holds nothing always gets something. The last eighth is for
//! admins. Without users all clients are one admin. The quotas of memory shrink with the node's.
//!
//! **Time.** Work is counted in units of about one copied byte. In a turn of the event loop, a
//! user's requests are handled only up to a limit. A user who has lately caused more than twice the
//! work of another active one is *heavy*. It has a lower limit, and after a busy turn it rests for
//! twice as long.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::fmt;
use std::rc::Rc;

use strum::EnumCount;

use crate::limits::{
    AUDIT_BYTES_MAX, CACHED_BYTES_MAX, CACHED_WRITES_MAX, FORWARDED_BYTES_MAX, FORWARDED_MAX,
    FORWARDED_WRITES_MAX, INPUT_BYTES_MAX, OUTPUT_BYTES_MAX, RENEWALS_MAX, SCANS_MAX,
    WAITING_BYTES_MAX, WAITING_MAX, WATCHES_BYTES_MAX, WATCHES_MAX, quota,
};
use crate::work::WorkMeter;

/// The most work (in units of about one copied byte) that one user may cause in a turn of the event
/// loop, which takes some milliseconds.
const TURN_WORK_MAX: usize = 1 << 20;
/// The most work (in units of about one copied byte) that a user may cause in a turn of the event
/// loop while it is heavy: it has lately caused over twice the work of another active user. After
/// half of this amount, its requests are paused for a while.
const HEAVY_TURN_WORK_MAX: usize = 32 << 10;
/// The time for which a user counts as active after a request or a reply.
const ACTIVE_US: u64 = 2_000;
/// The half-life with which the count of a user's recent work decays. It is also the longest pause
/// that a busy user is given, and the longest time for which a pending request keeps its user
/// active.
const RECENT_US: u64 = 50_000;

/// Something that a node has a limited amount of, and of which each user has a quota.
#[derive(Clone, Copy, PartialEq, Eq, Debug, EnumCount)]
pub enum Resource {
    /// Pending requests that need a leader, except for long writes.
    Requests,
    /// Pending long writes.
    LongWrites,
    /// Pending reads that need no leader. They must work while other requests wait for one.
    LocalReads,
    Watches,
    /// Writes that wait until clients have stopped caching their keys.
    CachedWrites,
    /// Pending renewals of leases.
    Renewals,
    ForwardedWrites,
    /// Forwarded requests other than writes.
    Forwarded,
    Scans,
    /// Lines for the audit log.
    Audit,
    Connections,
    /// The buffers for requests that have arrived in part, or wait in their connections.
    Input,
    /// The buffers for replies.
    Output,
}

type Amounts = [Cell<usize>; Resource::COUNT];

/// The limit of a resource. It covers both the memory of the holders and their number.
struct Limit {
    /// The amount that all users together may hold, if the node has plenty of memory.
    total: usize,
    /// The least amount of the resource that one holder, such as a request, is charged. This limits
    /// the number of holders.
    hold_min: usize,
}

impl Resource {
    fn limits(self) -> Limit {
        let of = |bytes_max, count_max| Limit { total: bytes_max, hold_min: bytes_max / count_max };
        match self {
            Resource::Requests | Resource::LongWrites | Resource::LocalReads => {
                of(WAITING_BYTES_MAX, WAITING_MAX)
            }
            Resource::Watches => of(WATCHES_BYTES_MAX, WATCHES_MAX),
            Resource::CachedWrites => of(CACHED_BYTES_MAX, CACHED_WRITES_MAX),
            Resource::Forwarded => of(FORWARDED_BYTES_MAX, FORWARDED_MAX),
            Resource::ForwardedWrites => of(FORWARDED_BYTES_MAX, FORWARDED_WRITES_MAX),
            Resource::Renewals => Limit { total: RENEWALS_MAX, hold_min: 1 },
            Resource::Scans => Limit { total: SCANS_MAX, hold_min: 1 },
            Resource::Audit => Limit { total: AUDIT_BYTES_MAX, hold_min: 0 },
            Resource::Input => Limit { total: INPUT_BYTES_MAX, hold_min: 0 },
            Resource::Output => Limit { total: OUTPUT_BYTES_MAX, hold_min: 0 },
            // The server knows this limit, and passes it to `has_quota_of`.
            Resource::Connections => Limit { total: usize::MAX, hold_min: 0 },
        }
    }
}

/// Returns whether a user who is not an admin may take more of a resource: it must hold less than
/// is still free, not counting the eighth of `max` that is reserved for admins. `total` is what all
/// users hold, including `own`.
pub(crate) fn is_within_share(own: u64, total: u64, max: u64) -> bool {
    own + total < max - max / 8
}

/// The resources that one user holds, and the work that it has recently caused.
#[derive(Default)]
pub struct Account {
    /// The account's number, which is 0 for the common account of a cluster without users.
    pub id: u64,
    is_limited: Cell<bool>,
    held: Amounts,
    /// The amounts that all accounts together hold.
    totals: Rc<Amounts>,
    /// The node's memory, if it is known.
    memory_bytes: Option<u64>,
    /// The bytes by which the user's writes have grown the data since memory became short.
    pub(crate) growth_bytes: Cell<u64>,
    pace: RefCell<Pace>,
}

/// The work that a user has recently caused, which decides whether its requests are paused in
/// favour of other users.
#[derive(Default)]
struct Pace {
    turn_work: usize,
    /// The part of `turn_work` that does not count against the user's limit of work in this turn of
    /// the event loop.
    exempt_work: usize,
    recent_work: usize,
    /// The time at which the user last caused work.
    worked_us: u64,
    is_active: bool,
    is_heavy: bool,
    rests_until_us: Option<u64>,
}

impl Account {
    /// Returns whether quotas apply to this user, which they do unless it is an admin.
    pub fn is_limited(&self) -> bool {
        self.is_limited.get()
    }

    pub fn held(&self, resource: Resource) -> usize {
        self.held[resource as usize].get()
    }

    /// Returns the memory of the user's pending requests that need a leader.
    pub(crate) fn pending_bytes(&self) -> usize {
        self.held(Resource::Requests) + self.held(Resource::LongWrites)
    }

    /// Returns the amount of a resource that all users together hold.
    pub fn held_by_all(&self, resource: Resource) -> usize {
        self.totals[resource as usize].get()
    }

    /// Returns the amount of a resource that all users together may hold.
    pub fn quota(&self, resource: Resource) -> usize {
        quota(resource.limits().total, self.memory_bytes)
    }

    /// Returns whether the user may take more of a resource.
    pub fn has_quota(&self, resource: Resource) -> bool {
        self.has_quota_of(resource, self.quota(resource))
    }

    /// Returns whether the user may take more of a resource of which there is `max` in all.
    pub fn has_quota_of(&self, resource: Resource, max: usize) -> bool {
        let total = self.held_by_all(resource);
        if self.is_limited() {
            is_within_share(self.held(resource) as u64, total as u64, max as u64)
        } else {
            total < max
        }
    }

    /// Takes an amount of a resource, even if that exceeds the quota.
    pub fn hold(self: &Rc<Self>, resource: Resource, amount: usize) -> Hold {
        let mut hold = Hold { account: Rc::clone(self), resource, amount: 0 };
        hold.resize(amount.max(resource.limits().hold_min));
        hold
    }

    pub(crate) fn try_hold(self: &Rc<Self>, resource: Resource, amount: usize) -> Option<Hold> {
        self.has_quota(resource).then(|| self.hold(resource, amount))
    }

    /// Returns whether more of the user's requests may be handled in this turn. Once false, it
    /// stays so until the turn ends.
    pub fn may_work(&self) -> bool {
        let pace = self.pace.borrow();
        pace.rests_until_us.is_none()
            && pace.turn_work - pace.exempt_work
                < if pace.is_heavy { HEAVY_TURN_WORK_MAX } else { TURN_WORK_MAX }
    }
}

/// An amount of a resource, which is freed when this is dropped. A clone holds as much again.
pub struct Hold {
    pub account: Rc<Account>,
    pub(super) resource: Resource,
    amount: usize,
}

impl Hold {
    pub fn amount(&self) -> usize {
        self.amount
    }

    pub fn resize(&mut self, amount: usize) {
        for amounts in [&self.account.held, &self.account.totals] {
            amounts[self.resource as usize].update(|held| held - self.amount + amount);
        }
        self.amount = amount;
    }
}

impl Clone for Hold {
    fn clone(&self) -> Hold {
        self.account.hold(self.resource, self.amount)
    }
}

impl Drop for Hold {
    fn drop(&mut self) {
        self.resize(0);
    }
}

impl fmt::Debug for Hold {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} of {:?}", self.amount, self.resource)
    }
}

/// The accounts of all users.
#[derive(Default)]
pub struct Shares {
    /// The account that all clients share while there are no users.
    pub common: Rc<Account>,
    by_name: BTreeMap<String, Rc<Account>>,
    last_id: u64,
    active: RefCell<Vec<Rc<Account>>>,
    /// The total work (in units of about one copied byte) that the requests of all users have
    /// caused.
    pub(crate) work: WorkMeter,
}

impl Shares {
    pub(crate) fn new(memory_bytes: Option<u64>) -> Shares {
        Shares {
            common: Rc::new(Account { memory_bytes, ..Account::default() }),
            ..Shares::default()
        }
    }

    pub(crate) fn account(&mut self, name: &str, is_admin: bool) -> Rc<Account> {
        let account = self.by_name.get(name).cloned().unwrap_or_else(|| {
            self.last_id += 1;
            let new = Rc::new(Account {
                id: self.last_id,
                totals: Rc::clone(&self.common.totals),
                memory_bytes: self.common.memory_bytes,
                ..Account::default()
            });
            self.by_name.insert(name.to_owned(), Rc::clone(&new));
            new
        });
        account.is_limited.set(!is_admin);
        account
    }

    /// Forgets removed users. What they hold still counts.
    pub(crate) fn retain(&mut self, is_user: impl Fn(&str) -> bool) {
        self.by_name.retain(|name, _| is_user(name));
    }

    /// Counts work that a user has caused.
    pub fn charge(&self, account: &Rc<Account>, work: usize) {
        if account.id != 0 {
            self.charge_anyone(account, work);
        } else {
            self.work.add(work);
        }
    }

    /// Charges work to `account` like `charge`, but also in a cluster without users. It is for work
    /// that neither the length of the request nor that of the reply limits.
    pub(crate) fn charge_anyone(&self, account: &Rc<Account>, work: usize) {
        let mut pace = account.pace.borrow_mut();
        pace.turn_work += work;
        self.work.add(work);
        if !std::mem::replace(&mut pace.is_active, true) {
            self.active.borrow_mut().push(Rc::clone(account));
        }
    }

    /// Decides which users may work in the next turn, after one that has taken `took_us`.
    pub(crate) fn end_turn(&mut self, took_us: u64, now_us: u64) {
        let active = self.active.get_mut();
        // Let each user's recent work decay, add this turn's, and drop the users that have gone
        // idle.
        active.retain(|account| {
            let pace = &mut *account.pace.borrow_mut();
            pace.exempt_work = 0;
            if pace.turn_work > 0 || pace.rests_until_us.is_some() {
                let halvings =
                    (now_us / RECENT_US).saturating_sub(pace.worked_us / RECENT_US).min(31);
                pace.recent_work = (pace.recent_work >> halvings) + pace.turn_work;
                pace.worked_us = now_us;
            }
            let active_us = if account.pending_bytes() > 0 { RECENT_US } else { ACTIVE_US };
            pace.is_active = now_us <= pace.worked_us + active_us;
            pace.is_active
        });
        // A heavy user rests for twice as long as its busy turn took.
        let lightest =
            active.iter().map(|account| account.pace.borrow().recent_work).min().unwrap_or(0);
        for account in active {
            let pace = &mut *account.pace.borrow_mut();
            pace.is_heavy = pace.recent_work > 2 * lightest;
            if std::mem::take(&mut pace.turn_work) >= HEAVY_TURN_WORK_MAX / 2 {
                pace.rests_until_us = Some(
                    (pace.rests_until_us.unwrap_or(0).max(now_us) + 2 * took_us)
                        .min(now_us + RECENT_US),
                );
            }
            pace.rests_until_us.take_if(|until_us| !pace.is_heavy || *until_us <= now_us);
        }
    }

    /// Lets each user cause its full amount of work again in this turn of the event loop. The work
    /// so far still counts when deciding which users to throttle.
    pub(super) fn restart_turn_limits(&mut self) {
        for account in self.active.get_mut() {
            let pace = &mut *account.pace.borrow_mut();
            pace.exempt_work = pace.turn_work;
        }
    }

    /// Returns the earliest time at which the requests of a throttled user may be handled again.
    pub(crate) fn next_us(&self) -> Option<u64> {
        self.active.borrow().iter().filter_map(|account| account.pace.borrow().rests_until_us).min()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::work::REQUEST_WORK;

    #[test]
    fn each_user_may_take_half_of_what_is_left_of_a_resource_and_admins_the_rest() {
        let mut shares = Shares::default();
        let mut take_all = |name: &str| {
            let account = shares.account(name, name == "admin");
            std::iter::from_fn(|| account.try_hold(Resource::Scans, 1)).collect::<Vec<_>>()
        };
        let held = ["a", "b", "c", "a", "d", "e", "f", "g", "h", "i", "admin"].map(&mut take_all);
        assert_eq!(held.each_ref().map(Vec::len), [112, 56, 28, 0, 14, 7, 4, 2, 1, 0, 32]);
        drop(held);
        assert_eq!(take_all("admin").len(), SCANS_MAX);
    }

    #[test]
    fn restarting_the_limits_of_a_turn_lets_a_user_work_as_much_again() {
        let mut shares = Shares::default();
        let user = shares.account("user", false);
        shares.charge(&user, TURN_WORK_MAX);
        assert!(!user.may_work());
        shares.restart_turn_limits();
        assert!(user.may_work());
        shares.charge(&user, TURN_WORK_MAX);
        assert!(!user.may_work());
    }

    #[test]
    fn a_heavy_user_is_throttled_only_while_another_user_is_active() {
        let mut shares = Shares::default();
        let [heavy, light] = ["heavy", "light"].map(|name| shares.account(name, false));
        shares.charge(&heavy, TURN_WORK_MAX);
        assert!(!heavy.may_work());
        shares.end_turn(500, 500);
        assert!(heavy.may_work(), "it is alone");

        shares.charge(&heavy, TURN_WORK_MAX);
        shares.charge(&light, REQUEST_WORK);
        shares.end_turn(500, 1_000);
        assert_eq!(
            (heavy.may_work(), light.may_work(), shares.next_us()),
            (false, true, Some(2_000))
        );
        shares.end_turn(10, 2_000);
        assert!(heavy.may_work());

        shares.charge(&heavy, TURN_WORK_MAX);
        shares.end_turn(5_000, 7_000);
        assert!(heavy.may_work(), "the other has left");
    }
}
