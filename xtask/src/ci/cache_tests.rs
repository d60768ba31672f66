//! Runs `.ci/cached` in fresh clones of a small project, to show that the cache is reused and is never stale.

use crate::git::{commit_all, git};
use std::{
    fs::{self, File},
    os::unix::fs::symlink,
    path::{Path, PathBuf},
    process::Command,
    time::SystemTime,
};
use tempfile::TempDir;

const BUILD_AND_RUN: &str = "cargo build --offline && target/debug/probe";

#[test]
fn a_fresh_clone_compiles_nothing_and_still_runs_its_command() {
    let machine = Machine::new();

    let cold = machine.run(&machine.clone_project("first"), BUILD_AND_RUN);
    let warm = machine.run(&machine.clone_project("second"), BUILD_AND_RUN);

    assert!(cold.has_compiled() && !warm.has_compiled(), "{cold:?} {warm:?}");
    assert_eq!(warm.stdout, "one");
}

#[test]
fn changed_content_is_compiled_although_its_size_is_the_same_and_its_time_is_older() {
    let machine = Machine::new();
    machine.run(&machine.clone_project("first"), BUILD_AND_RUN);

    let clone = machine.clone_project("second");
    let source = clone.join("src/main.rs");
    let run_with = |text: &str| {
        fs::write(&source, text).unwrap();
        File::open(&source).unwrap().set_modified(SystemTime::UNIX_EPOCH).unwrap();
        machine.run(&clone, BUILD_AND_RUN)
    };

    assert_eq!(run_with(&program("two")).stdout, "two");
    assert_eq!(run_with("does not compile").code, Some(101));
    assert_eq!(run_with(&program("one")).stdout, "one");
}

#[test]
fn a_retargeted_link_is_compiled_and_a_directory_can_replace_a_file() {
    let machine = Machine::new();
    let clone = machine.clone_project("clone");
    let main = clone.join("src/main.rs");
    for word in ["two", "six"] {
        fs::write(clone.join("src").join(word), program(word)).unwrap();
    }

    for word in ["two", "six"] {
        fs::remove_file(&main).unwrap();
        symlink(word, &main).unwrap();
        assert_eq!(machine.run(&clone, BUILD_AND_RUN).stdout, word);
    }

    fs::remove_file(&main).unwrap();
    fs::create_dir(&main).unwrap();
    fs::write(main.join("inner"), "text").unwrap();
    assert_eq!(machine.run(&clone, "cat src/main.rs/inner").stdout, "text");
}

#[test]
fn a_run_keeps_the_lock_until_its_command_ends_although_it_gets_a_signal() {
    let machine = Machine::new();
    let script = "kill $PPID; flock --wait 1 ../lock true || printf locked";

    let run = machine.run(&machine.clone_project("clone"), script);
    assert_eq!(run.stdout, "locked");
    assert_eq!(run.code, Some(143));
}

#[test]
fn a_run_sees_no_file_or_program_that_only_an_earlier_run_had() {
    let machine = Machine::new();
    let first = machine.clone_project("first");
    fs::create_dir(first.join("src/bin")).unwrap();
    fs::write(first.join("src/bin/extra.rs"), program("extra")).unwrap();
    let litter =
        "cargo build --offline && touch litter target/litter && target/debug/extra && echo >src/main.rs";
    assert_eq!(machine.run(&first, litter).stdout, "extra");

    let list =
        "for file in litter target/litter src/bin target/debug/extra; do test ! -e $file || echo $file; done";
    let second = machine.run(&machine.clone_project("second"), &format!("{list}; {BUILD_AND_RUN}"));

    assert_eq!(second.stdout, "one");
}

#[test]
fn the_cache_starts_empty_after_the_clock_went_back_or_the_wrapper_changed_or_it_grew_too_large() {
    let machine = Machine::new();
    let clone = machine.clone_project("clone");
    let is_cold = || machine.run(&clone, BUILD_AND_RUN).has_compiled();

    machine.run(&clone, &format!("{BUILD_AND_RUN} && touch -d tomorrow target/debug/build/*"));
    assert!(is_cold());

    fs::write(clone.join("xtask/rustc-wrapper.sh"), "other").unwrap();
    assert!(is_cold());

    assert_eq!(machine.run(&clone, "truncate --size 100G target/debug/build/sparse").code, Some(0));
    assert!(!machine.folder.path().join("cache/rondel/ci/tree").exists());
    assert!(is_cold());
    assert!(!is_cold());
}

#[test]
fn a_tree_without_git_or_without_a_writable_cache_runs_in_place() {
    let machine = Machine::new();
    let unpacked = machine.clone_project("unpacked");
    fs::remove_dir_all(unpacked.join(".git")).unwrap();
    assert_eq!(machine.run(&unpacked, "basename \"$PWD\"").stdout, "unpacked\n");

    fs::write(machine.folder.path().join("cache"), "not a folder").unwrap();
    assert_eq!(machine.run(&machine.clone_project("clone"), "basename \"$PWD\"").stdout, "clone\n");
}

/// A folder with a committed project and an empty cache.
struct Machine {
    folder: TempDir,
}

#[derive(Debug)]
struct CachedRun {
    code: Option<i32>,
    stdout: String,
    stderr: String,
}

impl Machine {
    fn new() -> Self {
        let folder = tempfile::tempdir().unwrap();
        let origin = folder.path().join("origin");
        let files = [
            (".ci/cached", include_str!("../../../.ci/cached")),
            (".gitignore", "/target\nCargo.lock\n"),
            ("Cargo.toml", "[package]\nname = \"probe\"\nedition = \"2024\"\n[workspace]\n"),
            ("src/main.rs", &program("one")),
            ("xtask/rustc-wrapper.sh", ""),
        ];
        for (name, text) in files {
            let path = origin.join(name);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, text).unwrap();
        }

        commit_all(&origin);
        Self { folder }
    }

    /// Makes a shallow clone, as hosted CI does.
    fn clone_project(&self, name: &str) -> PathBuf {
        git(self.folder.path(), &["clone", "--no-local", "--depth=1", "origin", name]).unwrap();
        self.folder.path().join(name)
    }

    fn run(&self, clone: &Path, script: &str) -> CachedRun {
        let mut command = Command::new("sh");
        command.arg(clone.join(".ci/cached")).args(["sh", "-c", script]);
        command.env("XDG_CACHE_HOME", self.folder.path().join("cache"));
        command.env("CARGO_TERM_COLOR", "never").env("CARGO_TERM_QUIET", "false");
        command.env_remove("RUSTC_WRAPPER");
        let output = command.output().unwrap();

        CachedRun {
            code: output.status.code(),
            stdout: String::from_utf8(output.stdout).unwrap(),
            stderr: String::from_utf8(output.stderr).unwrap(),
        }
    }
}

impl CachedRun {
    fn has_compiled(&self) -> bool {
        assert_eq!(self.code, Some(0), "{}", self.stderr);
        self.stderr.contains("Compiling probe")
    }
}

fn program(word: &str) -> String {
    format!("fn main() {{ print!(\"{word}\"); }}")
}
