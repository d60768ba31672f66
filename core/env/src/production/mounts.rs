//! Finds file systems that `/etc/fstab` lists and that are not mounted.

use std::{
    ffi::OsString,
    fs,
    os::unix::ffi::OsStringExt as _,
    path::{Path, PathBuf},
};

/// Returns the mount point of a missing file system that would hold `path`.
pub(super) fn missing_above(path: &Path) -> Option<PathBuf> {
    let configured = fs::read("/etc/fstab").ok()?;
    let mounted = fs::read("/proc/self/mounts").ok()?;
    missing_in(&configured, &mounted, path)
}

fn missing_in(configured: &[u8], mounted: &[u8], path: &Path) -> Option<PathBuf> {
    let path = resolved(&std::path::absolute(path).ok()?);
    let mounted: Vec<PathBuf> = mount_points(mounted).collect();

    // Resolving touches the file system, so only the entries that are not mounted as written are resolved.
    let absent = mount_points(configured).filter(|point| !mounted.contains(point));
    let mut absent = absent.map(|point| resolved(&point)).filter(|point| !mounted.contains(point));
    // In a chroot, the root directory is no mount point.
    absent.find(|point| point.parent().is_some() && path.starts_with(point))
}

/// Returns the second column of a table in the format of fstab(5).
fn mount_points(table: &[u8]) -> impl Iterator<Item = PathBuf> {
    let entries =
        table.split(|byte| *byte == b'\n').filter(|line| !line.trim_ascii_start().starts_with(b"#"));
    let points = entries
        .filter_map(|line| line.split(u8::is_ascii_whitespace).filter(|field| !field.is_empty()).nth(1));
    points.map(unescaped).filter(|point| point.is_absolute())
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
        let missing =
            |mounted: &str, path: &str| missing_in(table.as_bytes(), mounted.as_bytes(), &root.join(path));

        for path in ["big disk", "big disk/rondel/data", "link/rondel"] {
            assert_eq!(missing("", path), Some(disk.clone()), "{path}");
            assert_eq!(missing(&entry, path), None, "{path}");
        }
        assert_eq!(missing("", "big disk 2/rondel"), None);
    }
}
