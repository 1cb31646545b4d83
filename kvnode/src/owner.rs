//! Lets root act as the owner of a data directory, so that the node can use the files that an
//! offline command leaves, even if that command is killed.

use std::ffi::CString;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use nix::unistd::{Gid, Uid, User, getgrouplist, setegid, seteuid, setgroups};

/// A guard that restores the previous effective user and group when it is dropped. If root has not
/// started this process, it changes nothing.
#[must_use]
pub(crate) struct ActingAs {
    previous_user: Uid,
    previous_group: Gid,
}

impl ActingAs {
    /// Switches to the owner of the data in `dir`, or else of `dir` or its nearest existing parent.
    /// Root stays root if that user cannot reach it, as with a copy in `/root`.
    pub(crate) fn owner_of(dir: &Path) -> ActingAs {
        let guard = ActingAs::caller();
        let identity = std::path::absolute(dir.join("identity")).unwrap_or_default();
        let nearest = identity.ancestors().find_map(|path| Some((path, path.metadata().ok()?)));
        if let Some((path, file)) = nearest.filter(|(_, file)| file.uid() != 0)
            && Uid::current().is_root()
        {
            let user = User::from_uid(file.uid().into()).ok().flatten();
            let group = user.as_ref().map_or(file.gid().into(), |user| user.gid);
            let groups =
                user.and_then(|user| getgrouplist(&CString::new(user.name).ok()?, group).ok());
            let _ = setgroups(&groups.unwrap_or_default());
            switch(file.uid().into(), group);
            if !path.exists() {
                switch(guard.previous_user, guard.previous_group);
            }
        }
        guard
    }

    /// Switches to the user who should own new data in `dir`. If `dir` is empty and belongs to
    /// root, but its parent belongs to another user, it is first given to that user.
    pub(crate) fn owner_of_new(dir: &Path) -> ActingAs {
        if let Ok(own) = dir.symlink_metadata()
            && own.is_dir()
            && own.uid() == 0
            && dir.read_dir().is_ok_and(|mut files| files.next().is_none())
            && let Ok(parent) = dir.join("..").metadata()
            && parent.uid() != 0
        {
            let _ = std::os::unix::fs::lchown(dir, Some(parent.uid()), Some(parent.gid()));
        }
        ActingAs::owner_of(dir)
    }

    /// Switches back to the user who has started this process, for the other files that its command
    /// line names.
    pub(crate) fn caller() -> ActingAs {
        let guard = ActingAs { previous_user: Uid::effective(), previous_group: Gid::effective() };
        switch(Uid::current(), Gid::current());
        guard
    }
}

impl Drop for ActingAs {
    fn drop(&mut self) {
        switch(self.previous_user, self.previous_group);
    }
}

/// Sets the effective user and group, if root has started this process. In a container, root may
/// lack the capability or the user. It then stays root.
fn switch(user: Uid, group: Gid) {
    if Uid::current().is_root() && user != Uid::effective() {
        let _ = seteuid(Uid::current()).and_then(|()| setegid(group)).and_then(|()| seteuid(user));
    }
}
