//! Profile-guided optimisation: trains an instrumented binary, and builds again with its profile.
//!
//! No two trainings give the same profile, so a release keeps its profile beside its packages.

use super::{
    answer, needs,
    program::{Program, runner},
    training,
};
use anyhow::{Context, ensure};
use std::{
    env, fs,
    hash::{DefaultHasher, Hasher},
    path::{Path, PathBuf},
    process::Command,
};
use xtask::cargo::{root, run as show_and_run, target_dir};

/// The first bytes of an indexed LLVM profile.
const PROFILE_MAGIC: &[u8] = b"\xfflprofi\x81";

/// Checks that this machine can train a profile, and returns the path of `llvm-profdata`.
pub(super) fn check_tools(static_target: Option<&str>) -> anyhow::Result<PathBuf> {
    let is_native = static_target.is_none_or(|target| runner(target).is_empty());
    ensure!(is_native, "the training can't run under an emulator");
    needs(&[("curl", "curl")])?;
    find_profdata()
}

/// Builds an instrumented binary, trains it, and returns its profile. The cluster's ports begin at `base_port`.
pub(super) fn train(profdata: &Path, static_target: Option<&str>, base_port: u16) -> anyhow::Result<Vec<u8>> {
    let instrumented = Program::build(static_target, Some("-Cprofile-generate"))?;

    let work = tempfile::Builder::new().prefix("pgo-").tempdir_in(target_dir()?)?;
    let raw = work.path().join("raw");
    fs::create_dir(&raw)?;
    training::run(instrumented.path(), work.path(), &raw, base_port).context("the training failed")?;

    let merged = work.path().join("merged.profdata");
    let mut merge = Command::new(profdata);
    merge.args(["merge", "--output"]).args([&merged, &raw]);
    show_and_run(merge)?;
    Ok(fs::read(merged)?)
}

/// Builds the binary that `profile` guides.
pub(super) fn build(static_target: Option<&str>, profile: &[u8]) -> anyhow::Result<Program> {
    check_profile(profile)?;

    // The name follows from the content, so cargo reuses exactly the crates that were built with this profile.
    let mut hasher = DefaultHasher::new();
    hasher.write(profile);
    let directory = target_dir()?;
    let path = directory.join(format!("pgo-{:016x}.profdata", hasher.finish()));
    if fs::read(&path).ok().as_deref() != Some(profile) {
        fs::create_dir_all(&directory).with_context(|| format!("cannot make {}", directory.display()))?;
        fs::write(&path, profile).with_context(|| format!("cannot write {}", path.display()))?;
    }

    Program::build(static_target, Some(&format!("-Cprofile-use={}", path.display())))
}

/// Fails unless rustc can read the profile. In a build, it would only warn, and go on without one.
fn check_profile(profile: &[u8]) -> anyhow::Result<()> {
    ensure!(profile.starts_with(PROFILE_MAGIC), "the file is no profile: pass the `.profdata` of a release");

    let work = tempfile::tempdir()?;
    let path = work.path().join("profile");
    let source = work.path().join("probe.rs");
    fs::write(&path, profile)?;
    fs::write(&source, "#[inline(never)] pub fn probe() {}")?;

    let mut compile = rustc_command()?;
    compile.args(["-O", "--crate-type=lib", "--emit=obj", "--out-dir"]).args([work.path(), &source]);
    compile.arg(format!("-Cprofile-use={}", path.display()));
    let output = compile.output().context("cannot start `rustc`")?;

    let complaint = String::from_utf8_lossy(&output.stderr);
    ensure!(
        output.status.success() && complaint.is_empty(),
        "the profile is damaged, or is from a newer toolchain: {}",
        complaint.lines().next().unwrap_or_default()
    );
    Ok(())
}

/// Finds `llvm-profdata` in the toolchain or on the `PATH`. The format of raw profiles changes with LLVM's major version.
fn find_profdata() -> anyhow::Result<PathBuf> {
    let wanted = llvm_major(&rustc(&["-vV"])?).context("`rustc -vV` names no LLVM version")?;
    let remedy = format!("run `rustup component add llvm-tools`, or put LLVM {wanted} first on the PATH");

    let bundled = Path::new(&rustc(&["--print", "target-libdir"])?).with_file_name("bin/llvm-profdata");
    let profdata = if bundled.exists() { bundled } else { PathBuf::from("llvm-profdata") };
    let version = answer(Command::new(&profdata).args(["merge", "--version"]))
        .with_context(|| format!("profile-guided optimisation needs `llvm-profdata`: {remedy}"))?;
    let found = llvm_major(&version).context("`llvm-profdata` names no LLVM version")?;
    ensure!(found == wanted, "`llvm-profdata` is from LLVM {found}, but rustc uses LLVM {wanted}: {remedy}");
    Ok(profdata)
}

pub(super) fn rustc(arguments: &[&str]) -> anyhow::Result<String> {
    answer(rustc_command()?.args(arguments))
}

fn rustc_command() -> anyhow::Result<Command> {
    let mut command = Command::new(env::var_os("RUSTC").unwrap_or_else(|| "rustc".into()));
    command.current_dir(root()?);
    Ok(command)
}

fn llvm_major(version: &str) -> Option<u32> {
    let (_, number) = version.split_once("LLVM version")?;
    number.trim_start_matches([':', ' ']).split('.').next()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_that_is_no_profile_is_refused_before_the_build() {
        let error = build(None, b"\x1f\x8b an archive").err().unwrap();
        assert!(error.to_string().contains("no profile"), "{error}");
    }

    #[test]
    fn a_truncated_profile_is_refused() {
        let error = check_profile(PROFILE_MAGIC).unwrap_err();
        assert!(error.to_string().contains("damaged"), "{error}");
    }

    #[test]
    fn llvm_version_is_read_from_rustc_and_from_profdata() {
        assert_eq!(llvm_major("release: 1.95.0\nLLVM version: 22.1.2"), Some(22));
        assert_eq!(llvm_major("Debian LLVM version 14.0.6\n  Optimized build."), Some(14));
        assert_eq!(llvm_major("rustc 1.95.0"), None);
    }
}
