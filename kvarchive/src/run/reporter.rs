//! Tells the cluster how far the archive reaches. The nodes keep their log from there on, and
//! `kvcli doctor` shows the archive's age.

use std::time::Instant;

use clerk::internal::Driver;
use clerk::{ClerkError, RejectedReason};
use wire::{ArchiveOp, Op, Written};

use super::{Archiver, State, pause};
use crate::failure::{Exit, Failure};
use crate::limits::{POLL_INTERVAL, REPORT_BYTES, REPORT_ENTRIES, REPORT_INTERVAL, RETRY_PAUSE};
use crate::trouble::Trouble;
use crate::{log, time};

pub(super) struct Reporter<'a> {
    archiver: &'a Archiver,
    driver: Driver,
    /// Whether the cluster has refused the last report because of its level.
    is_level_low: bool,
}

impl<'a> Reporter<'a> {
    pub(super) fn new(archiver: &'a Archiver) -> Result<Reporter<'a>, Failure> {
        Ok(Reporter { archiver, driver: archiver.driver()?, is_level_low: false })
    }

    /// Reports the archiver's progress whenever that is due, until the process ends.
    pub(super) fn run(archiver: &Archiver) {
        let mut trouble = Trouble::new("the cluster takes reports again");
        loop {
            // A new client knows the present addresses of the nodes.
            let Err(failure) = Reporter::new(archiver).and_then(|it| it.go_on(&mut trouble));
            trouble.failed(failure);
            pause(RETRY_PAUSE);
        }
    }

    fn go_on(mut self, trouble: &mut Trouble) -> Result<std::convert::Infallible, Failure> {
        let mut last: Option<(State, Instant)> = None;
        loop {
            let state = *self.archiver.state.lock();
            let is_due = last.is_none_or(|(reported, at)| match self.is_level_low {
                true => REPORT_INTERVAL <= at.elapsed(),
                false => has_news(&state, &reported, REPORT_INTERVAL <= at.elapsed()),
            });
            // A cluster whose disks were put back does not have what the archive has.
            if state.is_following && is_due {
                self.report(&state)?;
                trouble.ended();
                last = Some((state, Instant::now()));
            }
            pause(POLL_INTERVAL / 10);
        }
    }

    /// Reports `state`, unless the cluster's level is too low for that.
    pub(super) fn report(&mut self, state: &State) -> Result<(), Failure> {
        let target = &self.archiver.target;
        let label = target.label();
        let report = ArchiveOp::Report {
            id: target.id()?,
            position: state.needed_position,
            age_ms: is_restorable(state)
                .then(|| time::now_ms().saturating_sub(state.restorable_ms)),
            lacks_base: state.lacks_base,
            target: label.as_bytes(),
        };
        let was_level_low = std::mem::take(&mut self.is_level_low);
        match self.driver.execute::<Written>(Op::Archive(report).into()) {
            Ok(_) => {}
            Err(ClerkError::Rejected {
                reason: RejectedReason::Level | RejectedReason::Version,
            }) => self.is_level_low = true,
            Err(error) => {
                return Err(
                    Exit::Target.with_message(format!("cannot report to the cluster: {error}"))
                );
            }
        }
        if self.is_level_low && !was_level_low {
            log("the nodes keep no log for this archive until the cluster has level 7");
        }
        Ok(())
    }
}

/// Returns whether `state` is worth a report after the one of `reported`. The nodes can reuse their
/// files only for log that is reported, so much progress does not wait until `is_time`.
fn has_news(state: &State, reported: &State, is_time: bool) -> bool {
    is_restorable(state) && !is_restorable(reported)
        || state.lacks_base && !reported.lacks_base
        || is_time
            && (state.needed_position, state.uploaded_ms)
                != (reported.needed_position, reported.uploaded_ms)
        || reported.needed_position.0 + REPORT_ENTRIES <= state.needed_position.0
        || reported.uploaded_bytes + REPORT_BYTES <= state.uploaded_bytes
}

fn is_restorable(state: &State) -> bool {
    state.has_base && state.restorable_ms != 0
}
