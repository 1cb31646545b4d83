//! Finds out how much memory this process may use.

use std::fs;
use std::path::Path;

use nix::sys::resource::{Resource, getrlimit};
use nix::unistd::{SysconfVar, sysconf};

/// Returns the smallest memory limit that applies to this process in bytes, and a phrase that
/// names its source. Returns `None` if no limit can be determined.
pub fn memory_limit() -> Option<(u64, &'static str)> {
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

/// Returns whether the kernel's buffers for this process's sockets count against a memory limit.
/// They do in version 2 of control groups, which systemd and Kubernetes use today.
pub fn are_sockets_charged() -> bool {
    let groups = fs::read_to_string("/proc/self/cgroup").unwrap_or_default();
    let unified = groups.lines().find(|line| line.starts_with("0::")).unwrap_or_default();
    control_groups(unified, |path| fs::read_to_string(path).ok()).is_some()
}

fn machine() -> Option<u64> {
    system(SysconfVar::_PHYS_PAGES)?.checked_mul(system(SysconfVar::PAGE_SIZE)?)
}

fn system(variable: SysconfVar) -> Option<u64> {
    sysconf(variable).ok().flatten().and_then(|number| u64::try_from(number).ok())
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
        assert!(memory_limit().is_some_and(|(bytes, _)| bytes > 1 << 20));
    }
}
