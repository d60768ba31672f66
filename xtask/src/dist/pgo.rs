//! Profile-guided optimisation: builds an instrumented binary, trains it, and builds again with the merged profile.

use super::{
    answer, needs,
    program::{Program, dist_build},
    training,
};
use anyhow::{Context, ensure};
use std::{
    env, fs,
    path::{Path, PathBuf},
    process::Command,
};
use xtask::cargo::{root, run as show_and_run, target_dir};

/// Builds the optimised binary for this machine. The training cluster's ports begin at `base_port`.
pub(super) fn build(base_port: u16) -> anyhow::Result<Program> {
    needs(&[("curl", "curl")])?;
    let profdata = find_profdata()?;

    // The profile's path is new in each run, so cargo cannot reuse a crate that was built with an older profile.
    let work = tempfile::Builder::new().prefix("pgo-").tempdir_in(target_dir()?)?;
    let raw = work.path().join("raw");
    let merged = work.path().join("merged.profdata");
    fs::create_dir(&raw)?;

    let instrumented = build_with("-Cprofile-generate")?;
    training::run(instrumented.path(), work.path(), &raw, base_port).context("the training failed")?;

    let mut merge = Command::new(profdata);
    merge.args(["merge", "--output"]).args([&merged, &raw]);
    show_and_run(merge)?;

    build_with(&format!("-Cprofile-use={}", merged.display()))
}

/// Builds the binary with a flag for rustc, in addition to `RUSTFLAGS`.
fn build_with(flag: &str) -> anyhow::Result<Program> {
    let host = rustc(&["--print", "host-tuple"])?;
    let inherited = env::var("RUSTFLAGS").unwrap_or_default();
    let flags: Vec<&str> = inherited.split_whitespace().chain([flag]).collect();

    // An explicit target keeps the flags away from build scripts and macros.
    let mut build = dist_build()?;
    build.args(["--target", &host]).env("CARGO_ENCODED_RUSTFLAGS", flags.join("\x1f"));
    show_and_run(build)?;
    Program::at(&target_dir()?.join(host).join("dist/rondel"))
}

/// Finds `llvm-profdata` in the toolchain or on the `PATH`. The format of raw profiles changes with LLVM's major version.
fn find_profdata() -> anyhow::Result<PathBuf> {
    let wanted = llvm_major(&rustc(&["-vV"])?).context("`rustc -vV` names no LLVM version")?;
    let remedy = format!("run `rustup component add llvm-tools`, or put LLVM {wanted} first on the PATH");

    let bundled = Path::new(&rustc(&["--print", "target-libdir"])?).with_file_name("bin/llvm-profdata");
    let profdata = if bundled.exists() { bundled } else { PathBuf::from("llvm-profdata") };
    let version = answer(Command::new(&profdata).args(["merge", "--version"]))
        .with_context(|| format!("`--pgo` needs `llvm-profdata`: {remedy}"))?;
    let found = llvm_major(&version).context("`llvm-profdata` names no LLVM version")?;
    ensure!(found == wanted, "`llvm-profdata` is from LLVM {found}, but rustc uses LLVM {wanted}: {remedy}");
    Ok(profdata)
}

fn rustc(arguments: &[&str]) -> anyhow::Result<String> {
    let program = env::var_os("RUSTC").unwrap_or_else(|| "rustc".into());
    answer(Command::new(program).args(arguments).current_dir(root()?))
}

fn llvm_major(version: &str) -> Option<u32> {
    let (_, number) = version.split_once("LLVM version")?;
    number.trim_start_matches([':', ' ']).split('.').next()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn llvm_version_is_read_from_rustc_and_from_profdata() {
        assert_eq!(llvm_major("release: 1.95.0\nLLVM version: 22.1.2"), Some(22));
        assert_eq!(llvm_major("Debian LLVM version 14.0.6\n  Optimized build."), Some(14));
        assert_eq!(llvm_major("rustc 1.95.0"), None);
    }
}
