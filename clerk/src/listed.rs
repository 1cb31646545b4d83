//! A lease or a claim in a list, with its holder.

use std::ops::Deref;
use std::time::Duration;

use wire::Holder;

/// A lease or a claim, and who has made it. It dereferences to the former. A cluster below level 4 does not record the holder.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Listed<T> {
    /// The lease or the claim.
    pub item: T,
    /// The user that owns it. `None`: there were no users.
    pub user: Option<String>,
    /// The IP address from which its client has connected.
    pub host: Option<String>,
    /// The time since it was made, without the time in which all nodes were down.
    pub age: Option<Duration>,
}

impl<T> Listed<T> {
    pub(crate) fn all(items: Vec<T>, holders: Vec<Holder>, time_ms: u64) -> Vec<Listed<T>> {
        let known = |text: String| Some(text).filter(|text| !text.is_empty());
        let listed = |(item, holder): (T, Holder)| {
            let age = (holder != Holder::default()).then(|| Duration::from_millis(time_ms.saturating_sub(holder.since_ms)));
            Listed { item, user: known(holder.user), host: known(holder.host), age }
        };
        items.into_iter().zip(holders.into_iter().chain(std::iter::repeat_with(Holder::default))).map(listed).collect()
    }
}

impl<T> Deref for Listed<T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.item
    }
}
