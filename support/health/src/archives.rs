//! The finding for an archive that is too old.

use wire::ArchiveStatus;

use crate::{Rule, Severity};

/// The age above which an archive is reported, in milliseconds. A running archiver keeps it near
/// one minute.
const AGE_MS_MAX: u64 = 5 * 60_000;

pub(crate) const OLD_ARCHIVE: Rule = Rule {
    severity: Severity::Warning,
    summary: "an archive lacks the last minutes, and the nodes keep log for it",
    next: &[
        "see whether its archiver runs, and what it logs: systemctl status kvarchive",
        "if the archive is no longer used, let the nodes drop that log: kvcli cluster archive \
         --forget ID",
    ],
};

/// Returns the text of the finding for `archive`, or `None` if it is recent.
pub(crate) fn describe_if_old(archive: &ArchiveStatus) -> Option<String> {
    let ArchiveStatus { id, target, age_ms, is_restorable, retained_bytes, .. } = archive;
    let state = if *is_restorable { "has ended" } else { "has nothing to restore, and began" };
    (AGE_MS_MAX < *age_ms).then(|| {
        format!(
            "archive {id} in {target} {state} {} minutes ago; the nodes keep log for it, here \
             {}MiB so far",
            age_ms / 60_000,
            retained_bytes.div_ceil(1 << 20),
        )
    })
}
