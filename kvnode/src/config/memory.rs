//! Finds out how much memory this process may use, of which several limits are fractions, and
//! gives back what it no longer needs.

use std::fs;
use std::path::Path;

use bytesize::ByteSize;
use nix::sys::resource::{Resource, getrlimit};
use nix::unistd::{SysconfVar, sysconf};

/// The default of `--max-data-bytes` is the memory of the process divided by this number.
/// Installing a snapshot from the leader needs as much again; the rest is for connections, cached
/// log entries and fragmentation.
const PARTS: u64 = 4;

/// The memory limits of a node. Each is `None` if it cannot be determined.
pub(crate) struct Limits {
    /// The limit for the memory of all keys and values together.
    pub(crate) max_data_bytes: Option<u64>,
    /// The memory that the whole process may use.
    pub(crate) memory_bytes: Option<u64>,
}

/// Returns the limit for keys and values, as given or the default, and the memory of this process.
/// Logs both.
pub(crate) fn bounds(given: Option<u64>) -> Limits {
    let Some((limit, source)) = limit() else {
        tracing::warn!(
            "cannot determine the size of the memory: only --max-data-bytes limits keys and values"
        );
        return Limits { max_data_bytes: given, memory_bytes: None };
    };
    let (max, why) = match given {
        Some(max) => (max, "as --max-data-bytes says"),
        None => (limit / PARTS, "a quarter"),
    };
    tracing::info!(
        "keys and values may take {}, {why}, of {}, {source}",
        ByteSize(max),
        ByteSize(limit)
    );
    Limits { max_data_bytes: Some(max), memory_bytes: Some(limit) }
}

/// Gives memory back to the system after the state has shrunk. By itself, the C library's allocator
/// does that only for the end of its heap, where the newest changes of the key history are.
#[derive(Default)]
pub(crate) struct Releaser {
    /// The largest size of the state since the last release.
    peak_bytes: u64,
}

impl Releaser {
    /// How far the state must shrink before memory is released. Releasing a whole history at once
    /// could take longer than an election timeout.
    const STEP_BYTES: u64 = 32 << 20;

    /// Notes the size of the state, and releases memory if it is `STEP_BYTES` below its peak.
    pub(crate) fn follow(&mut self, state_bytes: u64) {
        self.peak_bytes = self.peak_bytes.max(state_bytes);
        if state_bytes + Releaser::STEP_BYTES <= self.peak_bytes {
            self.peak_bytes = state_bytes;
            #[cfg(target_env = "gnu")]
            #[expect(unsafe_code, reason = "no safe interface has `malloc_trim`")]
            // SAFETY: it takes no pointer, locks the allocator, and touches only free memory.
            unsafe {
                nix::libc::malloc_trim(0);
            }
        }
    }
}

/// Returns the smallest memory limit that applies to this process, and its source.
fn limit() -> Option<(u64, &'static str)> {
    let groups = fs::read_to_string("/proc/self/cgroup").unwrap_or_default();
    let rlimit = |resource| getrlimit(resource).ok().map(|(soft, _)| soft);
    let limits = [
        (machine(), "the machine's memory"),
        (
            control_groups(&groups, |path| fs::read_to_string(path).ok()),
            "the limit of its control group",
        ),
        (rlimit(Resource::RLIMIT_AS), "the limit of its address space"),
        (rlimit(Resource::RLIMIT_DATA), "the limit of its data segment"),
    ];
    limits
        .into_iter()
        .filter_map(|(bytes, source)| Some((bytes?, source)))
        .min_by_key(|(bytes, _)| *bytes)
}

fn machine() -> Option<u64> {
    system(SysconfVar::_PHYS_PAGES)?.checked_mul(system(SysconfVar::PAGE_SIZE)?)
}

pub(crate) fn system(variable: SysconfVar) -> Option<u64> {
    sysconf(variable).ok().flatten().and_then(|number| u64::try_from(number).ok())
}

/// Returns the resident memory of this process, in bytes.
pub(crate) fn resident() -> Option<u64> {
    let pages: u64 =
        fs::read_to_string("/proc/self/statm").ok()?.split(' ').nth(1)?.parse().ok()?;
    pages.checked_mul(system(SysconfVar::PAGE_SIZE)?)
}

/// Returns the smallest memory limit of the process's control groups and their parents. `groups` is
/// the content of /proc/self/cgroup.
fn control_groups(groups: &str, read: impl Fn(&Path) -> Option<String>) -> Option<u64> {
    let mut limits = Vec::new();
    for line in groups.lines() {
        let mut fields = line.splitn(3, ':').skip(1);
        let Some(controllers) = fields.next() else { continue };
        let Some(group) = fields.next() else { continue };
        let (root, files) = match controllers {
            // cgroup v2 lists no controllers.
            "" => ("/sys/fs/cgroup", &["memory.max", "memory.high"][..]),
            _ if controllers.split(',').any(|controller| controller == "memory") => {
                ("/sys/fs/cgroup/memory", &["memory.limit_in_bytes"][..])
            }
            _ => continue,
        };
        // In a container the path may be that of the host. Then only the top directory exists, and
        // it is the container's own.
        for above in Path::new(group.trim_start_matches('/')).ancestors() {
            let numbers = files.iter().filter_map(|file| {
                read(&Path::new(root).join(above).join(file))?.trim().parse::<u64>().ok()
            });
            limits.extend(numbers);
        }
    }
    limits.into_iter().min()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn limit_in(groups: &str, files: &[(&str, &str)]) -> Option<u64> {
        control_groups(groups, |path| {
            files
                .iter()
                .find(|(name, _)| Path::new(name) == path)
                .map(|(_, text)| (*text).to_owned())
        })
    }

    #[test]
    fn the_smallest_memory_limit_of_all_parent_cgroups_counts() {
        let service = "0::/system.slice/kvnode@n1.service\n";
        let own = "/sys/fs/cgroup/system.slice/kvnode@n1.service/memory.max";
        let above = "/sys/fs/cgroup/system.slice/memory.max";
        assert_eq!(limit_in(service, &[(own, "2000\n"), (above, "max\n")]), Some(2000));
        assert_eq!(limit_in(service, &[(own, "max\n"), (above, "1000\n")]), Some(1000));
        assert_eq!(limit_in(service, &[(own, "max\n"), (above, "max\n")]), None);
        assert_eq!(limit_in("0::/\n", &[("/sys/fs/cgroup/memory.high", "500\n")]), Some(500));
    }

    #[test]
    fn the_cgroup_v1_memory_limit_is_found_even_if_a_container_shows_the_host_path() {
        let groups = "5:devices:/x\n4:cpu,memory:/docker/abc\n0::/\n";
        let files = [
            ("/sys/fs/cgroup/memory/docker/abc/memory.limit_in_bytes", "700\n"),
            ("/sys/fs/cgroup/devices/x/memory.max", "1\n"),
        ];
        assert_eq!(limit_in(groups, &files), Some(700));
        assert_eq!(
            limit_in(groups, &[("/sys/fs/cgroup/memory/memory.limit_in_bytes", "800\n")]),
            Some(800)
        );
        assert_eq!(limit_in("nonsense\n4:memory\n", &files), None);
    }

    #[test]
    fn a_memory_limit_above_one_mebibyte_is_detected_on_this_machine() {
        assert!(limit().is_some_and(|(bytes, _)| bytes > 1 << 20));
    }
}
