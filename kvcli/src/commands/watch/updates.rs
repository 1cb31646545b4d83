//! Receives the updates of a watch from any node, until a signal arrives.

use std::time::Duration;

use clerk::internal::{Driver, WatchState};
use clerk::{ClerkError, Update, WatchOptions};
use cli::escape;
use raft::Index;

use super::signals::Signals;
use crate::command_line::settings::Settings;
use crate::failure::{Failure, request_failure};
use crate::output;

/// How often an established watch retries a denied request, because a new token may not be in its
/// file yet.
const DENIALS_MAX: u32 = 10;
const DENIED_PAUSE: Duration = Duration::from_millis(300);

pub(super) struct Updates<'a> {
    clerk: &'a mut Driver,
    follow: WatchState,
    /// The length of the prefix that is removed from all keys.
    prefix_len: usize,
    settings: &'a Settings,
    signals: &'a Signals,
    is_disconnected: bool,
    denials_left: u32,
}

impl<'a> Updates<'a> {
    pub(super) fn start(
        clerk: &'a mut Driver,
        options: WatchOptions,
        prefix_len: usize,
        settings: &'a Settings,
        signals: &'a Signals,
    ) -> Updates<'a> {
        Updates {
            clerk,
            follow: WatchState::new(options),
            prefix_len,
            settings,
            signals,
            is_disconnected: false,
            denials_left: 0,
        }
    }

    /// Waits for the next update, even if no node answers.
    pub(super) fn next(&mut self) -> Result<Update, Failure> {
        loop {
            let request_number = self
                .clerk
                .submit(self.follow.ask(), WatchState::timeout(self.settings.request_timeout()));
            let answer = loop {
                self.signals.check()?;
                if let Some(answer) = self.clerk.wait_for(request_number, Duration::MAX).transpose()
                {
                    break answer;
                }
            };
            if answer.is_ok() {
                self.denials_left = DENIALS_MAX;
            }
            match self.follow.take(answer) {
                Ok(Some(mut update)) => {
                    self.is_disconnected = false;
                    let keys: &mut dyn Iterator<Item = &mut Vec<u8>> = match &mut update {
                        Update::State { items, .. } => {
                            &mut items.iter_mut().map(|item| &mut item.key)
                        }
                        Update::Changes { changes, .. } => {
                            &mut changes.iter_mut().map(|change| &mut change.key)
                        }
                    };
                    for key in keys {
                        key.drain(..self.prefix_len);
                    }
                    return Ok(update);
                }
                Ok(None) => self.is_disconnected = false,
                Err(error @ ClerkError::NotDone { .. }) => {
                    if !std::mem::replace(&mut self.is_disconnected, true) {
                        let reasons: Vec<String> = error
                            .endpoints()
                            .iter()
                            .map(|tried| escape(tried.to_string().as_bytes()))
                            .collect();
                        output::warn(
                            self.settings.mode,
                            &format!(
                                "no node answers, the watch resumes when one does: {}",
                                reasons.join("; ")
                            ),
                        );
                    }
                }
                Err(ClerkError::Denied { .. }) if self.denials_left > 0 => {
                    self.denials_left -= 1;
                    std::thread::sleep(DENIED_PAUSE);
                }
                Err(error) => return Err(request_failure(error)),
            }
        }
    }

    /// Restarts the watch, so that the next updates list all existing keys again.
    pub(super) fn restart(&mut self) {
        self.follow.restart();
    }

    /// Returns the log position up to which all changes were returned, or `None` while the existing
    /// keys are still being listed.
    pub(super) fn position(&self) -> Option<Index> {
        self.follow.position()
    }
}
