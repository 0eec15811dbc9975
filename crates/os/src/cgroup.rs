//! Finds the memory limit of this process's control group, as a container runtime or systemd sets it.
//!
//! `/proc/self/cgroup` names the process's group in each hierarchy, and `/proc/self/mountinfo` says which part of a hierarchy is mounted
//! where. The limits of a group's ancestors apply too, so the lowest one counts. A file that is missing or malformed sets no limit.

use std::path::{Component, Path, PathBuf};
use std::{fs, io};

/// Version 1 shows "no limit" as the largest number of whole pages, which depends on the page size.
const UNLIMITED: u64 = 1 << 60;

/// The limit in bytes, if there is one below the host's memory. `root` is the directory that holds `proc` and `sys`, which is `/` outside tests.
pub fn memory_limit(root: &Path) -> Option<u64> {
    Watch::new(root, 1).read().ok()?
}

/// The memory of the host in bytes. None on systems without `/proc`.
pub fn host_memory(root: &Path) -> Option<u64> {
    let text = fs::read_to_string(root.join("proc/meminfo")).ok()?;
    let total = text.lines().find_map(|line| line.strip_prefix("MemTotal:"))?;
    Some(total.trim().strip_suffix(" kB")?.parse::<u64>().ok()? << 10)
}

/// Follows the limit of a running process.
#[derive(Clone, Debug)]
pub struct Watch {
    root: PathBuf,
    /// The nodes that share the limit.
    pub nodes: usize,
    /// See [`host_memory`].
    pub host: Option<u64>,
    last: Option<Option<u64>>,
}

impl Watch {
    /// `root` is as for [`memory_limit`].
    pub fn new(root: &Path, nodes: usize) -> Self {
        Self { root: root.into(), nodes, host: host_memory(root), last: None }
    }

    /// The limit, or that there is none, if the last call has read the same. So neither a failure to read,
    /// as at the limit of open files, nor a change that is under way passes for a new limit.
    pub fn poll(&mut self) -> Option<Option<u64>> {
        let limit = self.read().ok();
        limit.filter(|_| std::mem::replace(&mut self.last, limit) == limit)
    }

    fn read(&self) -> io::Result<Option<u64>> {
        let groups = read(&self.root.join("proc/self/cgroup"))?;
        let mut limits = Vec::new();
        for mount in read(&self.root.join("proc/self/mountinfo"))?.lines().filter_map(Mount::parse) {
            for directory in mount.directories(&self.root, &groups).into_iter().flatten() {
                limits.extend(mount.version.limit(&directory)?);
            }
        }
        Ok(limits.into_iter().min().filter(|limit| self.host.is_none_or(|host| *limit < host)))
    }
}

#[derive(Clone, Copy)]
enum Version {
    One,
    Two,
}

impl Version {
    /// The process's group in the hierarchy of this version that can limit memory, given the lines of `/proc/self/cgroup`.
    fn group(self, groups: &str) -> Option<&Path> {
        groups.lines().find_map(|line| {
            let (controllers, path) = line.split_once(':')?.1.split_once(':')?;
            let is_wanted = match self {
                Self::One => lists_memory(controllers),
                Self::Two => controllers.is_empty(),
            };
            is_wanted.then_some(Path::new(path))
        })
    }

    /// The limit that the files in one group's directory show. Above `memory.high` the kernel does not
    /// kill a process, but all but stops it.
    fn limit(self, directory: &Path) -> io::Result<Option<u64>> {
        let limit_in = |file: &str| read(&directory.join(file)).map(|text| parse_limit(&text));
        let limits = match self {
            Self::One => [limit_in("memory.limit_in_bytes")?, inherited_limit(directory)?],
            Self::Two => [limit_in("memory.max")?, limit_in("memory.high")?],
        };
        Ok(limits.into_iter().flatten().min())
    }
}

/// A mounted hierarchy that can limit memory.
struct Mount {
    version: Version,
    /// The group that the mount point shows. A container often sees only its own.
    top: PathBuf,
    point: PathBuf,
}

impl Mount {
    /// Parses a line of `mountinfo`: `id parent device root point options... - type source options`.
    fn parse(line: &str) -> Option<Self> {
        let (mount, file_system) = line.split_once(" - ")?;
        let version = match file_system.split(' ').collect::<Vec<_>>()[..] {
            ["cgroup2", ..] => Version::Two,
            ["cgroup", _, options, ..] if lists_memory(options) => Version::One,
            _ => return None,
        };
        let mut paths = mount.split(' ').skip(3).map(unescape);
        Some(Self { version, top: paths.next()?, point: paths.next()? })
    }

    /// The directories of the process's group and its ancestors. None if this mount does not show that group.
    fn directories(&self, root: &Path, groups: &str) -> Option<Vec<PathBuf>> {
        let group = self.version.group(groups)?.strip_prefix(&self.top).ok()?;
        if group.components().any(|part| part == Component::ParentDir) {
            return None;
        }
        let point = root.join(self.point.strip_prefix("/").ok()?);
        Some(group.ancestors().map(|group| point.join(group)).collect())
    }
}

/// The lowest limit of a version 1 group's ancestors, including those that are not mounted.
fn inherited_limit(directory: &Path) -> io::Result<Option<u64>> {
    let statistics = read(&directory.join("memory.stat"))?;
    Ok(statistics.lines().find_map(|line| parse_limit(line.strip_prefix("hierarchical_memory_limit ")?)))
}

fn lists_memory(list: &str) -> bool {
    list.split(',').any(|name| name == "memory")
}

/// Version 2 shows "no limit" as `max`, which is no number.
fn parse_limit(text: &str) -> Option<u64> {
    text.trim().parse::<u64>().ok().filter(|bytes| (1..UNLIMITED).contains(bytes))
}

/// Decodes the octal escapes of a path in `mountinfo`.
fn unescape(path: &str) -> PathBuf {
    path.replace(r"\040", " ").replace(r"\011", "\t").replace(r"\012", "\n").replace(r"\134", r"\").into()
}

/// A missing or forbidden file is empty. The path of an unrelated mount need not be UTF-8.
fn read(file: &Path) -> io::Result<String> {
    match fs::read(file) {
        Ok(bytes) => Ok(String::from_utf8_lossy(&bytes).into_owned()),
        Err(error) if matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::PermissionDenied) => {
            Ok(String::new())
        }
        Err(error) => Err(error),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const V1: &str = "40 36 0:36 / /cg/memory rw,relatime shared:9 - cgroup cgroup rw,memory\n";
    const V2: &str = "46 36 0:42 / /cg rw,relatime - cgroup2 cgroup2 rw,nsdelegate\n";
    const V1_UNLIMITED: &str = "9223372036854771712\n";

    fn limit(groups: &str, mounts: &str, files: &[(&str, &str)]) -> Option<u64> {
        let root = tempfile::tempdir().unwrap();
        for (name, text) in [("proc/self/cgroup", groups), ("proc/self/mountinfo", mounts)].iter().chain(files) {
            let path = root.path().join(name);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, text).unwrap();
        }
        memory_limit(root.path())
    }

    #[test]
    fn a_container_finds_its_limit_at_the_mount_point() {
        assert_eq!(limit("0::/\n", V2, &[("cg/memory.max", "4096\n")]), Some(4096));
        let mounts = r"40 36 0:36 /docker/a\134x2db /cg/my\040memory ro - cgroup cgroup rw,cpu,memory";
        let files = [("cg/my memory/memory.limit_in_bytes", "8192\n")];
        assert_eq!(limit("5:pids:/\n4:cpu,memory:/docker/a\\x2db\n", mounts, &files), Some(8192));
    }

    #[test]
    fn the_lowest_limit_of_a_group_and_its_ancestors_counts() {
        let files = [
            ("cg/a/memory.max", "1000\n"),
            ("cg/a/b/memory.max", "2000\n"),
            ("cg/a/b/c:d/memory.max", "max\n"),
            ("cg/a/sibling/memory.max", "10\n"),
        ];
        assert_eq!(limit("0::/a/b/c:d\n", V2, &files), Some(1000));
        let files =
            [("cg/memory/a/memory.limit_in_bytes", "3000\n"), ("cg/memory/a/b/memory.limit_in_bytes", V1_UNLIMITED)];
        assert_eq!(limit("4:memory:/a/b\n0::/\n", &[V2, V1].concat(), &files), Some(3000));
    }

    #[test]
    fn memory_high_counts_if_it_is_lower() {
        for (high, expected) in [("3000\n", 3000), ("5000\n", 4096), ("max\n", 4096)] {
            assert_eq!(limit("0::/\n", V2, &[("cg/memory.max", "4096\n"), ("cg/memory.high", high)]), Some(expected));
        }
    }

    #[test]
    fn version_1_reports_the_limit_of_an_ancestor_that_is_not_mounted() {
        let files = [
            ("cg/memory/memory.limit_in_bytes", V1_UNLIMITED),
            ("cg/memory/memory.stat", "cache 1\nhierarchical_memory_limit 5000\nhierarchical_memsw_limit 9000\n"),
        ];
        assert_eq!(limit("4:memory:/\n", V1, &files), Some(5000));
    }

    #[test]
    fn unlimited_missing_and_malformed_files_set_no_limit() {
        for text in ["max\n", "", "0\n", "-1\n", "1G\n", "99999999999999999999\n", V1_UNLIMITED] {
            assert_eq!(limit("0::/\n", V2, &[("cg/memory.max", text)]), None, "{text}");
            assert_eq!(limit("4:memory:/\n", V1, &[("cg/memory/memory.limit_in_bytes", text)]), None, "{text}");
        }
        let files = [("cg/memory.max", "4096\n")];
        for (groups, mounts) in [("", V2), ("nonsense", V2), ("0::/", ""), ("0::/", "1 - cgroup2"), ("0::/", V1)] {
            assert_eq!(limit(groups, mounts, &files), None, "{groups} {mounts}");
        }
        assert_eq!(limit("0::/a\n", V2, &[]), None);
        assert_eq!(memory_limit(tempfile::tempdir().unwrap().path()), None);
    }

    #[test]
    fn the_limit_of_another_group_is_ignored() {
        let files = [("cg/memory.max", "4096\n")];
        assert_eq!(limit("0::/../other\n", V2, &files), None);
        assert_eq!(limit("0::/mine\n", "46 36 0:42 /other /cg rw - cgroup2 cgroup2 rw\n", &files), None);
    }
}
