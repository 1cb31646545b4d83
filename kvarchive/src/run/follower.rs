//! Reads the log from the cluster, and queues an object for the uploader every few seconds.

use std::sync::mpsc::Sender;
use std::time::{Duration, Instant};

use clerk::internal::{Answer, Driver, requests};
use clerk::{ClerkError, RejectedReason, Timeout};
use raft::Index;
use wire::LogPage;

use super::collector::{BadPage, Collector, RoundTrip};
use super::connection::fail_if_final;
use super::steady_clock::SteadyClock;
use super::stop::must_stop;
use super::uploader::Queued;
use super::{Archiver, Start, pause, rolled_back};
use crate::failure::{Exit, Failure};
use crate::limits::{
    ABSENT_NODE_WAIT, DISK_READ_PAUSE, LAG_WARNING_AFTER, POLL_INTERVAL, RETRY_PAUSE, idle_interval,
};
use crate::name::{Name, Object};
use crate::trouble::Trouble;
use crate::{log, object, time};

/// How long an archiver goes on reading the log after SIGTERM or SIGINT at most, to save the writes
/// from just before the signal.
const LAST_READ_TIME: Duration = Duration::from_secs(2);

pub(super) struct Follower<'a> {
    archiver: &'a Archiver,
    driver: Driver,
    queue: Sender<Queued>,
    /// The cluster's position in the last reply.
    position: Index,
    /// The number of connections that `driver` had made at the last reply. A change reveals a
    /// reconnection.
    greeting_count: u64,
    collector: Collector,
    interval: Duration,
    /// When the last log object was queued for upload, or `None` if the next is due at once.
    closed: Option<Instant>,
    /// When to give up reading the log after SIGTERM or SIGINT, or `None` before such a signal.
    deadline: Option<Instant>,
    /// Whether the nodes have dropped entries that were not read.
    has_gap: bool,
    /// Since when the nodes that answer have lacked the next entries.
    gone_since: Option<Instant>,
    /// Whether a node was down when they last said so.
    was_node_absent: bool,
    /// Since when the archiver has lagged behind the cluster, or `None` if it has caught up.
    behind_since: Option<Instant>,
    lag_trouble: Trouble,
    cluster_trouble: Trouble,
    clock_trouble: Trouble,
    queue_trouble: Trouble,
}

impl<'a> Follower<'a> {
    /// Returns a follower that reads the log after the archive's last log object, or after the
    /// cluster's position if there is none. It sends an object with the new entries to `queue`
    /// every `interval`.
    pub(super) fn new(
        archiver: &'a Archiver,
        queue: Sender<Queued>,
        Start { end, position }: Start,
        interval: Duration,
    ) -> Result<Follower<'a>, Failure> {
        let driver = archiver.driver()?;
        let collector = match end {
            Some(end) => Collector::after(end.last, end.fingerprint),
            None => Collector::after(position, 0),
        };
        let mut state = archiver.state.lock();
        state.read_position = collector.last();
        state.needed_position = collector.last();
        Ok(Follower {
            archiver,
            driver,
            queue,
            position,
            greeting_count: 0,
            collector,
            interval,
            closed: None,
            deadline: None,
            has_gap: false,
            gone_since: None,
            was_node_absent: false,
            behind_since: None,
            lag_trouble: Trouble::new("the archive has caught up"),
            cluster_trouble: Trouble::new("the cluster answers again"),
            clock_trouble: Trouble::new("the clocks agree again"),
            queue_trouble: Trouble::new("reading the log again"),
        })
    }

    /// Reads the log until SIGTERM or SIGINT, or until the cluster refuses the archiver or
    /// contradicts the archive. In each case it queues all that it has read for upload.
    pub(super) fn run(mut self) -> Result<(), Failure> {
        let result = self.follow();
        self.close_object();
        result
    }

    /// Reads the log up to the cluster's present position, and calls `upload` whenever the queue
    /// may have got an object.
    pub(super) fn catch_up(
        &mut self,
        upload: impl Fn() -> Result<(), Failure>,
    ) -> Result<(), Failure> {
        let mut goal = None;
        loop {
            let wait = self.read_page()?;
            let is_following = self.archiver.state.lock().is_following;
            let is_done =
                is_following && *goal.get_or_insert(self.position) <= self.collector.last();
            if is_done || self.collector.is_full() {
                self.close_object();
            }
            upload()?;
            if is_done {
                return Ok(());
            }
            pause(if is_following { wait.min(DISK_READ_PAUSE) } else { wait });
        }
    }

    fn follow(&mut self) -> Result<(), Failure> {
        loop {
            let is_last_round = must_stop();
            let wait = self.read_page()?;
            let is_caught_up = wait == POLL_INTERVAL;
            if is_last_round && is_caught_up || self.is_past_deadline() {
                return Ok(());
            }
            self.close_object_if_due();
            pause(wait.min(self.interval));
        }
    }

    fn is_past_deadline(&mut self) -> bool {
        must_stop()
            && *self.deadline.get_or_insert(Instant::now() + LAST_READ_TIME) < Instant::now()
    }

    /// Requests the next log entries and collects them, unless the upload queue is full. Returns
    /// how long to wait before the next call.
    fn read_page(&mut self) -> Result<Duration, Failure> {
        let queued_bytes = self.archiver.state.lock().queued_bytes;
        if self.archiver.queue_bytes_max <= queued_bytes {
            self.queue_trouble.failed(
                "the target is too slow, so the log is not read for now. If the nodes drop it \
                 meanwhile, the archive gets a gap",
            );
            return Ok(POLL_INTERVAL);
        } else if queued_bytes == 0 {
            self.queue_trouble.ended();
        }
        let sent_ms = time::now_ms();
        let page = match self.request((!self.has_gap).then(|| self.collector.wanted_after())) {
            Ok(page) => page,
            Err(error) => return self.request_failed(&error),
        };
        self.cluster_trouble.ended();
        self.gone_since = None;
        self.position = page.position;
        *self.archiver.addresses.lock() = self.driver.addresses();
        let greeting_count = self.driver.greeting_count();
        let has_reconnected =
            std::mem::replace(&mut self.greeting_count, greeting_count) != greeting_count;
        if std::mem::take(&mut self.has_gap) {
            self.continue_after_gap(page.position);
        } else if has_reconnected && self.collector.ask_for_confirmation() {
            // This page does not show whether it continues the log that was read before.
            self.archiver.state.lock().is_following = false;
            return Ok(Duration::ZERO);
        }
        let trip = RoundTrip { sent_ms, received_ms: time::now_ms() };
        let agreed_ms = self.collector.add(&page, trip).map_err(|bad| match bad {
            BadPage::Diverged => self.diverged(),
            BadPage::Malformed => Exit::Refused.with_message(
                "the nodes send entries that this kvarchive does not know: install their version",
            ),
        })?;
        self.note_clocks(&page, agreed_ms, trip);
        self.note_lag(page.position);
        let mut state = self.archiver.state.lock();
        state.is_following = self.collector.wanted_after() == self.collector.last();
        state.read_position = self.collector.last();
        if let Some((agreed_ms, keep)) = agreed_ms.zip(self.archiver.keep) {
            let now = Instant::now();
            state.clock.get_or_insert(SteadyClock::new(agreed_ms, now)).set(agreed_ms, now, keep);
        }
        Ok(if self.collector.wanted_after() == page.position {
            POLL_INTERVAL
        } else if page.entries.is_empty() {
            DISK_READ_PAUSE
        } else {
            Duration::ZERO
        })
    }

    /// Requests the log entries after `after`, or with `None` only the cluster's position, and
    /// waits for the reply. Meanwhile it queues the collected entries when they are due, because
    /// the cluster may never answer again.
    fn request(&mut self, after: Option<Index>) -> Result<LogPage, ClerkError> {
        let number = self.driver.submit(requests::log(after).into(), Timeout::Adaptive);
        loop {
            if let Some(answer) = self.driver.wait_for(number, POLL_INTERVAL)? {
                return Answer::decode(answer);
            }
            self.close_object_if_due();
            if self.is_past_deadline() {
                self.driver.cancel(number);
            }
        }
    }

    fn request_failed(&mut self, error: &ClerkError) -> Result<Duration, Failure> {
        self.archiver.state.lock().is_following = false;
        match error {
            ClerkError::PositionGone { .. } if self.awaits_absent_node() => Ok(RETRY_PAUSE),
            ClerkError::PositionGone { .. } => {
                self.has_gap = !self.collector.skip_confirmation();
                Ok(Duration::ZERO)
            }
            ClerkError::Rejected { reason: RejectedReason::NoSuchPosition } => Err(self.diverged()),
            _ => {
                fail_if_final(error, self.archiver.is_patient)?;
                self.cluster_trouble.failed(format_args!("cannot read the log: {error}"));
                Ok(POLL_INTERVAL)
            }
        }
    }

    /// Returns whether to ask again for entries that a majority has dropped, because a node that is
    /// restarting may still have them.
    fn awaits_absent_node(&mut self) -> bool {
        let since = *self.gone_since.get_or_insert_with(Instant::now);
        let is_awaited = since.elapsed() < ABSENT_NODE_WAIT
            && self
                .driver
                .overview()
                .is_ok_and(|it| it.rows.iter().any(|row| row.status().is_none()));
        if is_awaited {
            self.cluster_trouble.failed("only a node that is down may have the next entries");
        }
        // It may have come back since the request.
        std::mem::replace(&mut self.was_node_absent, is_awaited) || is_awaited
    }

    /// Resumes reading after `position`, because the nodes have dropped entries that were not read
    /// yet. Records the gap, so that the keeper thread looks for a new base or takes one.
    fn continue_after_gap(&mut self, position: Index) {
        log(format_args!(
            "the nodes have dropped the entries after position {} before they were read. Unless \
             another archiver has saved them, the archive has a gap until the next base",
            self.collector.last().0
        ));
        self.close_object();
        self.collector = Collector::after(position, 0);
        self.closed = None;
        let mut state = self.archiver.state.lock();
        state.needed_position = position;
        state.has_base = false;
        state.gap_count += 1;
    }

    fn note_clocks(&mut self, page: &LogPage, agreed_ms: Option<u64>, trip: RoundTrip) {
        let consequence = "Until that is corrected, new writes can be restored only by position";
        match (agreed_ms, page.wall_ms) {
            (Some(_), _) => self.clock_trouble.ended(),
            (None, None) => self.clock_trouble.failed(format_args!(
                "the clocks of the nodes disagree: see `kvcli doctor`. {consequence}"
            )),
            (None, Some(wall_ms)) => self.clock_trouble.failed(format_args!(
                "this machine's clock shows {}, but the nodes' show {}. {consequence}",
                time::shown(trip.received_ms),
                time::shown(wall_ms),
            )),
        }
    }

    fn note_lag(&mut self, position: Index) {
        let entry_count = position.0 - self.collector.last().0;
        if entry_count == 0 {
            self.behind_since = None;
            self.lag_trouble.ended();
        } else if LAG_WARNING_AFTER <= self.behind_since.get_or_insert_with(Instant::now).elapsed()
        {
            self.lag_trouble.failed(format_args!(
                "the archive is {entry_count} entries behind the cluster, and may get a gap. `kvcli \
                 doctor` shows whether the nodes' disks read slowly"
            ));
        }
    }

    fn close_object_if_due(&mut self) {
        let idle_wait = idle_interval(self.interval);
        let wait =
            if self.collector.has_entries() { self.interval.min(idle_wait) } else { idle_wait };
        if self.collector.is_full() || self.closed.is_none_or(|closed| wait <= closed.elapsed()) {
            self.close_object();
        }
    }

    fn close_object(&mut self) {
        let Archiver { cluster, encryption, state, .. } = self.archiver;
        let Some((name, content)) = self.collector.take(encryption.tag) else { return };
        self.closed = Some(Instant::now());
        let sealed = object::seal(*cluster, Name::Log(name), &content, encryption);
        let object = Object { name, len: sealed.object.len };
        state.lock().queued_bytes += object.len;
        let entry_bytes = content.payload.len() as u64;
        let queued = Queued { object, bytes: sealed.bytes.into(), entry_bytes };
        self.queue.send(queued).expect("the uploader runs as long as this thread");
    }

    /// Returns the error for a cluster that has lost entries which the archive holds, and marks the
    /// cluster's folder as rolled back. Without that mark, a later start could not notice the loss
    /// once the nodes have compacted their logs.
    fn diverged(&self) -> Failure {
        let Archiver { cluster, target, .. } = self.archiver;
        log(format_args!(
            "the cluster no longer has the entry at position {} that the archive has",
            self.collector.last().0
        ));
        if let Err(failure) = target.mark_rolled_back(*cluster) {
            log(failure);
        }
        rolled_back(*cluster)
    }
}
