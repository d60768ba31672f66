//! Finds a file system that `/etc/fstab` lists for a path, and that is not mounted.
//!
//! Only the deepest mount point above the path counts. The tables are described in fstab(5) and proc_pid_mountinfo(5).

use std::{
    ffi::OsString,
    fs,
    os::unix::ffi::OsStringExt as _,
    path::{Path, PathBuf},
};

/// Returns the mount point of a missing file system that would hold `path`.
pub(super) fn missing_above(path: &Path) -> Option<PathBuf> {
    let fstab = fs::read("/etc/fstab").ok()?;
    let mountinfo = fs::read("/proc/self/mountinfo").ok()?;
    missing_in(&fstab, &mountinfo, path)
}

fn missing_in(fstab: &[u8], mountinfo: &[u8], path: &Path) -> Option<PathBuf> {
    let path = resolved(&std::path::absolute(path).ok()?);
    let mounts = MountTable::parse(mountinfo);
    let listed = listed_points(fstab, &mounts);

    // A bind mount can show an empty mount point at another path, so each name of the directory is checked.
    mounts.names_of(&path).iter().find_map(|name| {
        let mounted = mounts.attachment_point(name);
        let below_it = listed.iter().filter(|point| point.starts_with(mounted) && *point != mounted);
        below_it.filter(|point| name.starts_with(point)).max().cloned()
    })
}

/// Returns the mount points in `fstab` that can have data of their own.
fn listed_points(fstab: &[u8], mounts: &MountTable) -> Vec<PathBuf> {
    let mut points = Vec::new();
    for fields in rows(fstab) {
        let [source, point, kind, ..] = fields[..] else { continue };
        let point = unescaped(point);
        if matches!(kind, b"swap" | b"tmpfs") || !point.is_absolute() || unescaped(source) == point {
            continue;
        }

        // Resolving a mounted point could wait for a dead file server.
        let is_mounted = mounts.0.iter().any(|mount| mount.point == point);
        points.push(if is_mounted { point } else { resolved(&point) });
    }
    points
}

/// The mounts that this process sees.
struct MountTable(Vec<Mount>);

struct Mount {
    id: Vec<u8>,
    parent: Vec<u8>,
    device: Vec<u8>,
    /// The directory of the file system that the mount shows.
    root: PathBuf,
    point: PathBuf,
}

impl MountTable {
    fn parse(mountinfo: &[u8]) -> Self {
        let mount = |fields: Vec<&[u8]>| {
            let [id, parent, device, root, point, ..] = fields[..] else { return None };
            Some(Mount {
                id: id.into(),
                parent: parent.into(),
                device: device.into(),
                root: unescaped(root),
                point: unescaped(point),
            })
        };
        Self(rows(mountinfo).filter_map(mount).collect())
    }

    /// Returns where the file system that holds `path` is attached.
    ///
    /// For `ReadWritePaths`, systemd binds a directory onto itself. That makes it a mount point, but attaches no disk.
    fn attachment_point(&self, path: &Path) -> &Path {
        let mut attached = Path::new("/");
        let mut above = None;
        for mount in self.crossed_by(path) {
            if !above.is_some_and(|above| mount.shows_the_same_as(above)) {
                attached = &mount.point;
            }
            above = Some(mount);
        }
        attached
    }

    /// Returns `path`, and its name in each other mount of its file system.
    fn names_of(&self, path: &Path) -> Vec<PathBuf> {
        let mut names = vec![path.to_owned()];
        let Some(holder) = self.crossed_by(path).pop() else { return names };
        let Some(inside) = holder.inside(path) else { return names };

        for mount in self.0.iter().filter(|mount| mount.device == holder.device) {
            names.extend(inside.strip_prefix(&mount.root).ok().map(|rest| mount.point.join(rest)));
        }
        names
    }

    /// Returns the mounts that a lookup of `path` enters, in order. A mount that a later one hides is not among them.
    fn crossed_by(&self, path: &Path) -> Vec<&Mount> {
        let mut crossed: Vec<&Mount> = Vec::new();
        // The bound ends a cycle, which a table that changed while it was read could have.
        while crossed.len() < self.0.len() {
            let above = crossed.last().map(|mount| &mount.id);
            let on_the_way = self.0.iter().filter(|mount| path.starts_with(&mount.point));
            let children = on_the_way.filter(|mount| self.visible_parent(mount) == above);
            let Some(next) = children.min_by_key(|mount| &mount.point) else { break };
            crossed.push(next);
        }
        crossed
    }

    fn visible_parent<'a>(&self, mount: &'a Mount) -> Option<&'a Vec<u8>> {
        let is_visible = mount.parent != mount.id && self.0.iter().any(|other| other.id == mount.parent);
        is_visible.then_some(&mount.parent)
    }
}

impl Mount {
    fn shows_the_same_as(&self, above: &Self) -> bool {
        self.device == above.device && above.inside(&self.point).as_ref() == Some(&self.root)
    }

    /// Translates a path below the mount point into a path from the file system's own root.
    fn inside(&self, path: &Path) -> Option<PathBuf> {
        Some(self.root.join(path.strip_prefix(&self.point).ok()?))
    }
}

/// Returns the fields of each line that is no comment.
fn rows(table: &[u8]) -> impl Iterator<Item = Vec<&[u8]>> {
    let lines = table.split(|byte| *byte == b'\n').filter(|line| !line.trim_ascii_start().starts_with(b"#"));
    lines.map(|line| line.split(u8::is_ascii_whitespace).filter(|field| !field.is_empty()).collect())
}

/// Decodes the octal escapes by which the tables write spaces, tabs and backslashes.
fn unescaped(mut field: &[u8]) -> PathBuf {
    let octal = |digits: &[u8]| u8::from_str_radix(str::from_utf8(digits).ok()?, 8).ok();
    let mut bytes = Vec::new();
    while let Some((&first, rest)) = field.split_first() {
        let escaped = rest.get(..3).filter(|_| first == b'\\').and_then(octal);
        bytes.push(escaped.unwrap_or(first));
        field = if escaped.is_some() { &rest[3..] } else { rest };
    }
    OsString::from_vec(bytes).into()
}

/// Follows the symbolic links in the part of an absolute path that exists.
fn resolved(path: &Path) -> PathBuf {
    let resolve =
        |ancestor: &Path| Some(ancestor.canonicalize().ok()?.join(path.strip_prefix(ancestor).ok()?));
    path.ancestors().find_map(resolve).unwrap_or_else(|| path.to_owned()).components().collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::symlink;

    const ROOT: &str = "1 0 8:1 / / rw - ext4 /dev/sda1 rw\n";
    const DISK: &str = "/dev/sdb /none/data xfs nofail 0 2\n";

    /// The missing mount point for `/none/data/rondel`, with these mounts besides the root.
    fn missing(fstab: &str, mounts: &[&str]) -> Option<String> {
        let mountinfo = ROOT.to_owned() + &mounts.join("\n");
        let point = missing_in(fstab.as_bytes(), mountinfo.as_bytes(), Path::new("/none/data/rondel"))?;
        Some(point.display().to_string())
    }

    #[test]
    fn only_a_listed_file_system_above_the_path_can_be_missing() {
        let folder = tempfile::tempdir().unwrap();
        let root = folder.path().canonicalize().unwrap();
        let disk = root.join("big disk");
        fs::create_dir(&disk).unwrap();
        symlink(&disk, root.join("link")).unwrap();

        let entry = format!("/dev/sdb1\t{}/big\\040disk/  xfs nofail 0 2\n", root.display());
        let table =
            format!("# /dev/sdc {} xfs\n\n/dev/sda1 / ext4\n/dev/sda2 none swap\n{entry}", root.display());
        let with_disk = format!("{ROOT}2 1 8:17 / {}/big\\040disk rw", root.display());
        let missing =
            |mounted: &str, path: &str| missing_in(table.as_bytes(), mounted.as_bytes(), &root.join(path));

        for path in ["big disk", "big disk/rondel/data", "link/rondel"] {
            assert_eq!(missing(ROOT, path), Some(disk.clone()), "{path}");
            assert_eq!(missing(&with_disk, path), None, "{path}");
        }
        // In a chroot, the root directory is no mount point.
        assert_eq!(missing("", "big disk 2/rondel"), None);
        assert_eq!(missing("", "big disk"), Some(disk));
    }

    #[test]
    fn a_stale_line_above_a_mounted_disk_does_not_count() {
        let stale = "/dev/sdc /none auto nofail 0 2\n";
        let both = format!("{stale}{DISK}");

        assert_eq!(missing(&both, &[]).unwrap(), "/none/data");
        assert_eq!(missing(&both, &["2 1 8:16 / /none/data"]), None);
        assert_eq!(missing(stale, &["2 1 8:16 / /none/data"]), None);
    }

    #[test]
    fn a_directory_that_is_bound_onto_itself_is_no_disk() {
        for sandbox in [
            "2 1 8:1 /none /none",
            "2 1 8:1 /none/data /none/data",
            "2 1 8:1 /none/data/rondel /none/data/rondel",
        ] {
            assert_eq!(missing(DISK, &[sandbox]).unwrap(), "/none/data", "{sandbox}");
        }

        let disk = "2 1 8:16 / /none/data";
        assert_eq!(missing(DISK, &[disk, "3 2 8:16 / /none/data"]), None);
        assert_eq!(missing(DISK, &[disk, "3 2 8:16 /rondel /none/data/rondel"]), None);
        assert_eq!(missing(DISK, &[disk, "3 1 8:1 /none /none", "4 3 8:16 / /none/data"]), None);
    }

    #[test]
    fn a_disk_that_a_later_mount_hides_is_missing() {
        assert_eq!(missing(DISK, &["2 1 8:16 / /none/data", "3 1 8:32 / /none"]).unwrap(), "/none/data");
    }

    #[test]
    fn a_bind_mount_from_an_empty_mount_point_is_no_disk() {
        let fstab = "/dev/sdb /none/disk xfs nofail\n/none/disk/x /none/data none bind\n";

        assert_eq!(missing(fstab, &["2 1 8:1 /none/disk/x /none/data"]).unwrap(), "/none/disk");
        assert_eq!(missing(fstab, &["2 1 8:16 / /none/disk", "3 1 8:16 /x /none/data"]), None);
    }

    #[test]
    fn a_subvolume_of_the_root_s_device_is_a_disk() {
        assert_eq!(missing(DISK, &["2 1 8:1 /@data /none/data"]), None);
    }

    #[test]
    fn a_line_that_brings_no_data_does_not_count() {
        for line in ["tmpfs /none tmpfs", "/swapfile /none swap", "/none/data /none/data none bind,noexec"] {
            assert_eq!(missing(line, &[]), None, "{line}");
        }
    }
}
