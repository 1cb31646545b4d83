//! Loads a node's log and snapshot from its data directory when it starts.

use data::{Disk, Identity, OpenError, Options, Recovered, SnapshotLoader, Store};

use crate::error::{NodeError, SnapshotContentError};
use crate::state::State;
use crate::state::snapshot::Loading;

/// What a starting node has loaded from its data directory: the log, and the state in its snapshot.
pub struct Stored {
    pub(crate) store: Store,
    pub(crate) recovered: Recovered,
    /// The state in the snapshot, which is empty if there is no snapshot. An error means that the
    /// file is intact, but its content is unusable.
    pub(crate) state: Result<State, NodeError>,
}

impl Stored {
    /// Recovers the log, and loads the snapshot in the same pass that checks its file. `level_max`
    /// is the highest cluster level that the program supports.
    ///
    /// # Errors
    ///
    /// Those of [`Store::open`].
    pub fn open(
        disk: impl Disk + 'static,
        identity: &Identity,
        options: Options,
        level_max: u16,
    ) -> Result<Stored, OpenError> {
        let mut loader = Loader { level_max, loading: None };
        let (store, recovered) = Store::open_loading(disk, identity, options, &mut loader)?;
        let state = match recovered.snapshot.zip(loader.loading) {
            None => Ok(State::default()),
            Some((snapshot, loading)) => {
                let file = data::snapshot_path(snapshot.meta.last);
                let state = loading.and_then(|loading| loading.finish(snapshot.meta));
                state.map_err(|error| NodeError::SnapshotContent { file, error })
            }
        };
        Ok(Stored { store, recovered, state })
    }

    /// Returns the entries, term and vote that recovery found on disk.
    pub fn recovered(&self) -> &Recovered {
        &self.recovered
    }
}

struct Loader {
    level_max: u16,
    /// The state that is being loaded from the current snapshot file, or the first error in its
    /// content. It is `None` until a snapshot is found.
    loading: Option<Result<Loading, SnapshotContentError>>,
}

impl SnapshotLoader for Loader {
    fn begin(&mut self) {
        self.loading = Some(Ok(Loading::new(self.level_max)));
    }

    fn push(&mut self, content: &[u8]) {
        if let Some(Ok(loading)) = &mut self.loading
            && let Err(error) = loading.push(content)
        {
            self.loading = Some(Err(error));
        }
    }
}
