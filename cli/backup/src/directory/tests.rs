//! Tests of the backup directory with real files.

use super::*;
use bytes::Bytes;
use rondel_server::backup::{Holds, Row, Settings};
use std::{collections::BTreeSet, os::unix::fs::FileExt as _};

fn row(holds: Holds, name: &str, bytes: usize) -> Row {
    Row { holds, row: Bytes::copy_from_slice(name.as_bytes()), item: vec![7; bytes].into() }
}

/// Returns keys that each consist of one repeated byte.
pub(super) fn keys(bytes: &[u8]) -> BackupKeys {
    let lines: Vec<_> = bytes.iter().map(|byte| format!("{byte:02x}").repeat(32)).collect();
    BackupKeys::parse(&lines.join("\n")).unwrap()
}

pub(crate) fn copy(directory: &Directory, began_ms: u64, after: Option<u64>, rows: Vec<Row>) -> String {
    let mut writer = RowWriter::new(directory);
    rows.into_iter().for_each(|row| writer.put(row).unwrap());
    let settings = Settings {
        cluster: "c".into(),
        lineage: "l".into(),
        now_ms: began_ms,
        remembers_ms: 0,
        sets: Vec::new(),
    };
    let copy = Manifest {
        format: FORMAT,
        highest_token: None,
        s3: None,
        skipped: BTreeSet::new(),
        cluster: "c".into(),
        lineage: "l".into(),
        began_ms,
        synced_ms: None,
        after: after.map(|at| at.to_string()),
        members: BTreeSet::new(),
        away: None,
        settings: directory.put_settings(&settings.into()).unwrap(),
        files: writer.finish().unwrap(),
        gaps: Vec::new(),
    };
    directory.commit(&began_ms.to_string(), &copy).unwrap();
    began_ms.to_string()
}

#[test]
fn thinning_leaves_one_old_backup_of_each_hour_and_all_bases() {
    let dir = tempfile::tempdir().unwrap();
    let directory = Directory::open_or_create(dir.path()).unwrap();
    let time_ms = |minute: u64| 10 * HOUR_MS + minute * 60_000;
    let backups = [(0, None), (30, Some(0)), (60, Some(0)), (80, Some(60)), (90, Some(60)), (110, Some(90))];
    for (minute, base) in backups {
        copy(&directory, time_ms(minute), base.map(time_ms), Vec::new());
    }

    assert_eq!(directory.remove_before(0, time_ms(100)).unwrap(), 2);
    assert_eq!(directory.names().unwrap(), [0, 60, 90, 110].map(|minute| time_ms(minute).to_string()));
}

#[test]
fn rows_come_back_and_damage_is_noticed() {
    let dir = tempfile::tempdir().unwrap();
    let directory = Directory::open_or_create(&dir.path().join("new")).unwrap();
    assert!(Directory::open_or_create(&dir.path().join("new")).is_err(), "it is in use");
    let rows = vec![row(Holds::Object, "a", 3 << 20), row(Holds::Object, "b", 0), row(Holds::Value, "c", 5)];
    let name = copy(&directory, 1, None, rows.clone());
    let kept = directory.manifest(&name).unwrap();
    assert_eq!(kept.files.len(), 2, "values have files of their own");
    let read = |part: &DataFile| directory.rows(part)?.collect::<Result<Vec<Row>, _>>();
    let found: Vec<Row> = kept.files.iter().flat_map(|part| read(part).unwrap()).collect();
    assert_eq!(found, rows);
    assert_eq!(directory.settings(&kept).unwrap().now_ms, 1);

    let path = directory.file_path(&kept.files[0].name);
    let mut bytes = fs::read(&path).unwrap();
    bytes[9] ^= 1;
    fs::write(&path, bytes).unwrap();
    assert!(read(&kept.files[0]).unwrap_err().to_string().contains("corrupt"));
    let fewer = DataFile { rows: 0, ..kept.files[1].clone() };
    assert!(read(&fewer).is_err(), "a copy knows how many rows it has");
}

#[test]
fn what_a_later_copy_builds_on_stays() {
    let dir = tempfile::tempdir().unwrap();
    let directory = Directory::open_or_create(dir.path()).unwrap();
    let object = |name: &str| vec![row(Holds::Object, name, 9)];
    copy(&directory, 1, None, object("a"));
    copy(&directory, 2, Some(1), object("b"));
    copy(&directory, 3, None, object("c"));
    copy(&directory, 4, Some(3), object("d"));
    copy(&directory, 5, Some(4), object("e"));
    let files = || fs::read_dir(dir.path().join("files")).unwrap().count();
    assert_eq!((directory.remove_before(0, 0).unwrap(), files()), (0, 10));
    assert_eq!((directory.remove_before(5, 0).unwrap(), files()), (2, 6));
    assert_eq!(directory.names().unwrap(), ["3", "4", "5"]);
    assert_eq!(directory.chain("5").unwrap().len(), 3);
    assert_eq!(directory.remove_before(99, 0).unwrap(), 0, "the newest copy is the last that goes");
}

/// Aborted attempts leave complete files behind, many of them on a large cluster.
#[test]
fn what_belongs_to_no_copy_can_be_cleared_away() {
    let dir = tempfile::tempdir().unwrap();
    let directory = Directory::open_or_create(dir.path()).unwrap();
    let name = copy(&directory, 1, None, vec![row(Holds::Object, "a", 9)]);
    let mut broken_off = RowWriter::new(&directory);
    broken_off.put(row(Holds::Object, "b", 9)).unwrap();
    broken_off.finish().unwrap();
    let files = || fs::read_dir(dir.path().join("files")).unwrap().count();
    assert_eq!(files(), 3);
    directory.collect_garbage().unwrap();
    assert_eq!(files(), 2);
    let kept = directory.manifest(&name).unwrap();
    directory.settings(&kept).unwrap();
    assert_eq!(directory.rows(&kept.files[0]).unwrap().count(), 1);
}

/// The scheduled backup job keeps running against a new, still empty cluster.
#[test]
fn the_last_copy_of_a_lost_cluster_outlasts_the_first_ones_of_the_next() {
    let dir = tempfile::tempdir().unwrap();
    let directory = Directory::open_or_create(dir.path()).unwrap();
    for (began_ms, lineage) in [(1, "lost"), (2, "lost"), (8, "new"), (9, "new")] {
        let name = copy(&directory, began_ms, None, vec![row(Holds::Object, lineage, 9)]);
        let copy = Manifest { lineage: lineage.into(), ..directory.manifest(&name).unwrap() };
        directory.commit(&name, &copy).unwrap();
    }
    assert_eq!(directory.remove_before(7, 0).unwrap(), 1);
    assert_eq!(directory.names().unwrap(), ["2", "8", "9"]);
    assert_eq!(directory.remove_before(9, 0).unwrap(), 2);
    assert_eq!(directory.names().unwrap(), ["9"]);
}

#[test]
fn nothing_is_removed_while_somebody_reads() {
    let dir = tempfile::tempdir().unwrap();
    let directory = Directory::open_or_create(dir.path()).unwrap();
    for began_ms in 1..4 {
        copy(&directory, began_ms, None, vec![row(Holds::Object, "a", 9)]);
    }
    let readers = [Directory::open(dir.path()).unwrap(), Directory::open(dir.path()).unwrap()];
    assert_eq!(directory.remove_before(99, 0).unwrap(), 0);
    drop(readers);
    assert_eq!(directory.remove_before(99, 0).unwrap(), 2);
    Directory::open(dir.path()).unwrap();
}

#[test]
fn a_damaged_copy_hides_no_other() {
    let dir = tempfile::tempdir().unwrap();
    let directory = Directory::open_or_create(dir.path()).unwrap();
    for began_ms in 1..4 {
        copy(&directory, began_ms, None, vec![row(Holds::Object, "a", 9)]);
    }
    fs::write(directory.manifest_path("2"), "{").unwrap();
    let left = directory.file_path(&format!("{DRAFT}of-a-crashed-process"));
    fs::write(&left, "half a file").unwrap();
    let listed = crate::list(&directory).unwrap();
    assert_eq!(listed.values().map(Result::is_err).collect::<Vec<_>>(), [false, true, false]);
    assert!(directory.remove_before(99, 0).is_err(), "nobody knows what it needs");
    assert!(!left.exists(), "what was left behind is removed all the same");
    assert_eq!(directory.names().unwrap().len(), 3);
}

#[test]
fn a_file_that_is_cut_short_is_noticed() {
    let dir = tempfile::tempdir().unwrap();
    let directory = Directory::open_or_create(dir.path()).unwrap();
    let name = copy(&directory, 1, None, vec![row(Holds::Object, "a", 9)]);
    let copy = directory.manifest(&name).unwrap();
    directory.check_files(&copy).unwrap();
    fs::write(directory.file_path(&copy.files[0].name), "").unwrap();
    directory.check_files(&copy).unwrap_err();
}

#[test]
fn a_folder_with_something_else_is_left_alone() {
    let dir = tempfile::tempdir().unwrap();
    fs::write(dir.path().join("thesis.txt"), "years of work").unwrap();
    assert!(Directory::open_or_create(dir.path()).is_err());
    assert!(Directory::open(dir.path()).is_err());
}

#[test]
fn a_corrupt_file_fails_the_verification_of_every_backup_that_builds_on_it() {
    let dir = tempfile::tempdir().unwrap();
    let directory = Directory::open_or_create(dir.path()).unwrap();
    for (began_ms, after, key) in [(1, None, "a"), (2, Some(1), "b"), (3, None, "c")] {
        copy(&directory, began_ms, after, vec![row(Holds::Object, key, 9)]);
    }
    assert!(crate::verify(&directory).unwrap().corrupt.is_empty());
    fs::write(directory.file_path(&directory.manifest("1").unwrap().files[0].name), "other").unwrap();
    let report = crate::verify(&directory).unwrap();
    assert_eq!(report.backups, 3);
    assert_eq!(report.corrupt.keys().collect::<Vec<_>>(), ["1", "2"]);
    assert!(matches!(*report.corrupt["2"], DirectoryError::CorruptFile(_)));
}

/// Exhaustive, since the directory is small: every bit of both manifests, the data files and the settings.
#[test]
fn any_flipped_bit_fails_verification_and_the_check_before_a_restore() {
    let dir = tempfile::tempdir().unwrap();
    let directory = Directory::open_or_create(dir.path()).unwrap();
    copy(&directory, 1, None, vec![row(Holds::Object, "a", 9), row(Holds::Value, "b", 9)]);
    copy(&directory, 2, Some(1), vec![row(Holds::Object, "c", 9)]);
    let check = || directory.chain("2")?.iter().try_for_each(|manifest| directory.check_files(manifest));
    let files =
        [MANIFESTS, FILES].into_iter().flat_map(|folder| fs::read_dir(dir.path().join(folder)).unwrap());
    let files: Vec<PathBuf> = files.map(|entry| entry.unwrap().path()).collect();
    assert_eq!(files.len(), 7);
    for path in files {
        let (intact, file) = (fs::read(&path).unwrap(), File::options().write(true).open(&path).unwrap());
        for (offset, byte) in (0..).zip(intact) {
            for bit in 0..8 {
                file.write_all_at(&[byte ^ (1 << bit)], offset).unwrap();
                let is_noticed =
                    crate::verify(&directory).unwrap().corrupt.contains_key("2") && check().is_err();
                assert!(is_noticed, "bit {bit} of byte {offset} in {}", path.display());
            }
            file.write_all_at(&[byte], offset).unwrap();
        }
    }
    check().unwrap();
}

#[test]
fn a_manifest_of_format_1_is_read_unless_a_field_name_is_corrupt() {
    let dir = tempfile::tempdir().unwrap();
    let directory = Directory::open_or_create(dir.path()).unwrap();
    let text =
        r#"{"format":1,"cluster":"c","lineage":"l","began_ms":2,"after":"1","settings":"s","files":[]}"#;
    fs::write(directory.manifest_path("2"), text).unwrap();
    assert_eq!(directory.manifest("2").unwrap().after.as_deref(), Some("1"));
    fs::write(directory.manifest_path("2"), text.replace("after", "aftes")).unwrap();
    assert!(matches!(directory.manifest("2"), Err(DirectoryError::CorruptManifest { .. })));
}

#[test]
fn entries_of_file_systems_and_desktops_are_ignored_and_left_in_place() {
    let dir = tempfile::tempdir().unwrap();
    fs::create_dir(dir.path().join("lost+found")).unwrap();
    let directory = Directory::open_or_create(dir.path()).unwrap();
    copy(&directory, 1, None, vec![row(Holds::Object, "a", 9)]);
    copy(&directory, 2, None, vec![row(Holds::Object, "b", 9)]);
    fs::create_dir(directory.file_path("@eaDir")).unwrap();
    let foreign = [directory.manifest_path("._1"), directory.file_path("notes.txt")];
    foreign.iter().for_each(|path| fs::write(path, [0, 5, 22, 7]).unwrap());
    assert_eq!(directory.remove_before(99, 0).unwrap(), 1);
    let report = crate::verify(&directory).unwrap();
    assert_eq!((report.backups, report.corrupt.len()), (1, 0));
    assert!(foreign.iter().all(|path| path.exists()));
}

#[test]
fn a_url_is_not_taken_for_a_directory() {
    for url in ["s3://backups/rondel", "S3://b", "git+ssh://host/path"] {
        assert!(matches!(Directory::open(Path::new(url)), Err(DirectoryError::Url(_))), "{url}");
        assert!(matches!(Directory::open_or_create(Path::new(url)), Err(DirectoryError::Url(_))), "{url}");
    }
    assert!(matches!(Directory::open(Path::new("./s3://b")), Err(DirectoryError::NotFound(_))));
}

#[test]
fn the_newest_backup_without_gaps_outlives_its_retention() {
    let dir = tempfile::tempdir().unwrap();
    let directory = Directory::open_or_create(dir.path()).unwrap();
    let gaps = r#"[{"bucket_type":"default","bucket":"cache","nodes":["node3"],"has_rows":true}]"#;
    for began_ms in 1..=4 {
        let name = copy(&directory, began_ms, None, vec![row(Holds::Object, "a", 9)]);
        if began_ms > 2 {
            let gaps = serde_json::from_str(gaps).unwrap();
            directory.commit(&name, &Manifest { gaps, ..directory.manifest(&name).unwrap() }).unwrap();
        }
    }
    directory.remove_before(99, 0).unwrap();
    assert_eq!(directory.names().unwrap(), ["2", "4"]);
    let name = copy(&directory, 9, None, Vec::new());
    directory
        .commit(&name, &Manifest { lineage: "successor".into(), ..directory.manifest(&name).unwrap() })
        .unwrap();
    directory.remove_before(8, 0).unwrap();
    assert_eq!(directory.names().unwrap(), ["2", "4", "9"], "it may be all that is left of a lost cluster");
}

#[test]
fn the_parent_of_a_backup_directory_named_copies_is_no_backup_directory() {
    let parent = tempfile::tempdir().unwrap();
    drop(Directory::open_or_create(&parent.path().join("copies")).unwrap());
    assert!(matches!(Directory::open_or_create(parent.path()), Err(DirectoryError::NotEmpty(_))));
    assert!(matches!(Directory::open(parent.path()), Err(DirectoryError::NotFound(_))));
    assert_eq!(fs::read_dir(parent.path()).unwrap().count(), 1);
}

#[test]
fn retention_keeps_the_last_good_copy_of_each_skipped_key() {
    let dir = tempfile::tempdir().unwrap();
    let directory = Directory::open_or_create(dir.path()).unwrap();
    let damaged = |key: &&str| {
        let record = serde_json::json!({ "bucket_type": "t", "bucket": "b", "key": key, "is_object": true });
        serde_json::from_value(record).unwrap()
    };
    for (began_ms, keys) in (1..).zip([&[][..], &[], &["a"], &["a"], &["a", "b"], &["a", "b"]]) {
        let name = copy(&directory, began_ms, None, Vec::new());
        let skipped = keys.iter().map(damaged).collect();
        directory.commit(&name, &Manifest { skipped, ..directory.manifest(&name).unwrap() }).unwrap();
    }

    directory.remove_before(9, 0).unwrap();
    assert_eq!(directory.names().unwrap(), ["2", "4", "6"]);
    assert_eq!(directory.newest_base().unwrap().unwrap(), "2");

    copy(&directory, 7, None, Vec::new());
    directory.remove_before(9, 0).unwrap();
    assert_eq!(directory.names().unwrap(), ["7"]);
}

#[test]
fn a_missing_key_is_named_and_stops_retention() {
    let dir = tempfile::tempdir().unwrap();
    let mut directory = Directory::open_or_create(dir.path()).unwrap();
    for key in [1, 2] {
        directory = directory.with_keys(Some(keys(&[key])));
        copy(&directory, key.into(), None, vec![row(Holds::Object, "a", 9)]);
    }

    for (held, missing) in [(None, 2), (Some(keys(&[2])), 1)] {
        directory = directory.with_keys(held);
        let error = crate::verify(&directory).unwrap_err().to_string();
        assert!(error.ends_with(&keys(&[missing]).newest.to_string()), "{error}");
        assert!(matches!(directory.remove_before(99, 0), Err(DirectoryError::MissingKey { .. })));
    }

    directory = directory.with_keys(Some(keys(&[1, 2])));
    assert!(crate::verify(&directory).unwrap().corrupt.is_empty());
    assert_eq!(["1", "2"].map(|name| directory.has_older_key(name).unwrap()), [true, false]);
    assert_eq!(directory.remove_before(99, 0).unwrap(), 1);
}

#[test]
fn plain_and_swapped_files_fail_the_verification_of_encrypted_backups() {
    let dir = tempfile::tempdir().unwrap();
    let directory = Directory::open_or_create(dir.path()).unwrap();
    copy(&directory, 1, None, Vec::new());
    let directory = directory.with_keys(Some(keys(&[1])));
    assert!(matches!(crate::verify(&directory), Err(DirectoryError::NotEncrypted(_))));

    for began_ms in 2..=4 {
        copy(&directory, began_ms, None, vec![row(Holds::Object, "a", 9)]);
    }
    let rows_of = |name| directory.file_path(&directory.manifest(name).unwrap().files[0].name);
    fs::copy(directory.manifest_path("4"), directory.manifest_path("2")).unwrap();
    fs::copy(rows_of("4"), rows_of("3")).unwrap();
    assert_eq!(crate::verify(&directory).unwrap().corrupt.keys().collect::<Vec<_>>(), ["1", "2", "3"]);
}
