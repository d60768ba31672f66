//! Records the commit and the build profile for `rondel version`.

use std::{env, fs, path::Path, process::Command};

fn main() {
    println!("cargo::rerun-if-env-changed=SOURCE_COMMIT");
    let given = env::var("SOURCE_COMMIT").ok().filter(|commit| !commit.is_empty());
    if let Some(commit) = given.or_else(commit_of_package).or_else(commit_of_checkout) {
        let short: String = commit.chars().take(COMMIT_DIGITS).collect();
        println!("cargo::rustc-env=BUILD_COMMIT={short}");
    }

    println!("cargo::rustc-env=BUILD_PROFILE={}", profile().as_deref().unwrap_or("unknown"));
    println!("cargo::rustc-env=BUILD_TARGET={}", env::var("TARGET").unwrap_or_default());
}

/// Reads the commit that `cargo package` has recorded.
fn commit_of_package() -> Option<String> {
    let recorded = fs::read_to_string(".cargo_vcs_info.json").ok()?;
    let (_, rest) = recorded.split_once("\"sha1\"")?;
    rest.split('"').nth(1).map(str::to_owned)
}

fn commit_of_checkout() -> Option<String> {
    // An unpacked archive may lie inside the repository of another project.
    git(&["ls-files", "--error-unmatch", "build.rs"])?;

    // A checkout changes the first file, and a commit one of the others.
    let branch = git(&["symbolic-ref", "--quiet", "HEAD"]).unwrap_or_else(|| "HEAD".into());
    for name in ["HEAD", &branch, "logs/HEAD"] {
        // Cargo would run this script for every build if a named file were missing.
        if let Some(path) = git(&["rev-parse", "--git-path", name]).filter(|path| Path::new(path).exists()) {
            println!("cargo::rerun-if-changed={path}");
        }
    }
    git(&["rev-parse", "HEAD"])
}

fn git(arguments: &[&str]) -> Option<String> {
    let output =
        Command::new("git").args(arguments).output().ok().filter(|output| output.status.success())?;
    Some(String::from_utf8(output.stdout).ok()?.trim().to_owned())
}

/// Returns the name of the profile's folder. Cargo's variable `PROFILE` does not tell `dist` from `release`.
fn profile() -> Option<String> {
    let out_dir = env::var_os("OUT_DIR")?;
    let build = Path::new(&out_dir).ancestors().find(|folder| folder.ends_with("build"))?;
    Some(build.parent()?.file_name()?.to_str()?.to_owned())
}

const COMMIT_DIGITS: usize = 7;
