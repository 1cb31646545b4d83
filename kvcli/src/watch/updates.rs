//! The updates of a watch, from any node, until a signal ends it.

use std::time::Duration;

use clerk::{Clerk, ClerkError, Update, Watch, WatchOptions};
use raft::Index;

use super::signals::Signals;
use crate::escape::escape;
use crate::failure::{Failure, plainly};
use crate::output;
use crate::settings::Settings;

pub(super) struct Updates<'a> {
    watch: Watch<'a>,
    /// The length of the prefix that is removed from all keys.
    prefix_len: usize,
    settings: &'a Settings,
    signals: &'a Signals,
    is_lost: bool,
}

impl<'a> Updates<'a> {
    pub(super) fn start(
        clerk: &'a mut Clerk,
        options: WatchOptions,
        prefix_len: usize,
        settings: &'a Settings,
        signals: &'a Signals,
    ) -> Updates<'a> {
        Updates { watch: clerk.watch(options), prefix_len, settings, signals, is_lost: false }
    }

    /// Waits for the next update, even if no node answers.
    pub(super) fn next(&mut self) -> Result<Update, Failure> {
        loop {
            self.signals.check()?;
            match self.watch.next_within(Duration::MAX) {
                Ok(Some(mut update)) => {
                    self.is_lost = false;
                    let keys: &mut dyn Iterator<Item = &mut Vec<u8>> = match &mut update {
                        Update::State { items, .. } => &mut items.iter_mut().map(|item| &mut item.key),
                        Update::Changes { changes, .. } => &mut changes.iter_mut().map(|change| &mut change.key),
                    };
                    keys.for_each(|key| drop(key.drain(..self.prefix_len)));
                    return Ok(update);
                }
                Ok(None) => {} // a signal
                Err(error @ ClerkError::NotDone { .. }) => {
                    if !std::mem::replace(&mut self.is_lost, true) {
                        let reasons: Vec<String> = error.endpoints().iter().map(|tried| escape(tried.to_string().as_bytes())).collect();
                        output::warn(
                            self.settings.mode,
                            &format!("no node answers, the watch resumes when one does: {}", reasons.join("; ")),
                        );
                    }
                }
                Err(error) => return Err(plainly(error)),
            }
        }
    }

    /// Begins again with the state.
    pub(super) fn restart(&mut self) {
        self.watch.restart();
    }

    /// All changes up to here were returned. `None`: not all of the state was.
    pub(super) fn position(&self) -> Option<Index> {
        self.watch.position()
    }
}
