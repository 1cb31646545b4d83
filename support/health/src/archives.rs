//! The finding for an archive that is too old, or cannot be restored.

use wire::ArchiveStatus;

use crate::{Rule, Severity};

/// The age above which an archive is reported, in milliseconds. A running archiver keeps it near
/// one minute.
const AGE_MS_MAX: u64 = 5 * 60_000;

pub(crate) const OLD_ARCHIVE: Rule = Rule {
    severity: Severity::Warning,
    summary: "an archive cannot restore the newest writes, and the nodes keep log for it",
    next: &[
        "see whether its archiver runs, and what it logs: systemctl status kvarchive",
        "if the archive is no longer used, let the nodes drop that log: kvcli cluster archive \
         --forget ID",
    ],
};

/// Returns the text of the finding for `archive`, or `None` if it can restore a recent moment.
pub(crate) fn describe_if_old(archive: &ArchiveStatus) -> Option<String> {
    let ArchiveStatus { id, target, age_ms, is_restorable, retained_bytes, .. } = archive;
    let state = match is_restorable {
        true if *age_ms <= AGE_MS_MAX => return None,
        true => format!("has ended {} minutes ago", age_ms / 60_000),
        false => "has no base for its newest writes".to_owned(),
    };
    let mib = retained_bytes.div_ceil(1 << 20);
    Some(format!(
        "archive {id} in {target} {state}; the nodes keep log for it, here {mib}MiB so far"
    ))
}
