//! Tests a downstream project. `rondel new` generates it outside this checkout, where it is built and tested against
//! the git repository and against the packaged crates.

use anyhow::{Context, ensure};
use clap::Args;
use std::{
    fs,
    path::{Path, PathBuf},
    process::Command,
};
use xtask::cargo::{cargo, root, run as show_and_run};

const PROGRAM: &str = "tea-time";

/// How to make it.
#[derive(Args)]
pub(crate) struct Options {
    /// Make it with this binary instead of building one
    #[arg(long, value_name = "FILE")]
    program: Option<PathBuf>,
}

/// Makes it, builds it twice, and runs its test each time.
pub(crate) fn run(options: &Options) -> anyhow::Result<()> {
    let root = root()?;
    let outside = tempfile::tempdir().context("cannot make a folder outside")?;
    let (dir, packages) = (outside.path().join(PROGRAM), outside.path().join("packages"));
    let mut new = match &options.program {
        Some(program) => Command::new(fs::canonicalize(program)?),
        None => cargo(["run", "--quiet", "--package", "rondel", "--"])?,
    };
    let repository = format!("file://{}", root.display());
    new.arg("new").arg(&dir).args(["--git", &repository]);
    show_and_run(new)?;
    test(&dir, &root)?;

    show_and_run(packaging()?)?;
    let patches = unpack(&root.join("target/package"), &packages)?;
    let manifest = dir.join("Cargo.toml");
    let (from_git, version) =
        (format!("git = \"{repository}\""), format!("version = \"{}\"", env!("CARGO_PKG_VERSION")));
    let text = fs::read_to_string(&manifest)?;
    ensure!(text.contains(&from_git), "the program does not come from {repository}: {text}");
    // This check runs before publishing, so local packages take the place of those on crates.io.
    fs::write(&manifest, format!("{}\n[patch.crates-io]\n{patches}", text.replace(&from_git, &version)))?;
    test(&dir, &root)
}

/// `cargo package`, of all that is published.
pub(crate) fn packaging() -> anyhow::Result<Command> {
    let mut command = cargo(["package", "--workspace", "--no-verify", "--allow-dirty", "--locked"])?;
    command.args(["--exclude", "xtask*"]);
    Ok(command)
}

/// Unpacks all packages, and gives a line of a manifest for each.
fn unpack(from: &Path, to: &Path) -> anyhow::Result<String> {
    fs::create_dir_all(to)?;
    let (mut patches, version) = (String::new(), format!("-{}.crate", env!("CARGO_PKG_VERSION")));
    for package in fs::read_dir(from)? {
        let package = package?.path();
        let file = package.file_name().and_then(|name| name.to_str()).unwrap_or_default();
        let Some(name) = file.strip_suffix(&version) else { continue };
        let mut unpack = Command::new("tar");
        unpack.arg("xzf").arg(&package).arg("-C").arg(to);
        ensure!(unpack.status()?.success(), "cannot unpack {}", package.display());
        let folder = to.join(file.trim_end_matches(".crate"));
        for needed in ["README.md", "LICENSE-APACHE", "LICENSE-MIT"] {
            ensure!(folder.join(needed).is_file(), "{name} has no {needed}");
        }
        patches += &format!("{name} = {{ path = {:?} }}\n", folder.display().to_string());
    }
    Ok(patches)
}

fn test(dir: &Path, root: &Path) -> anyhow::Result<()> {
    let mut command = cargo(["test"])?;
    command.current_dir(dir).env("CARGO_TARGET_DIR", root.join("target/outside"));
    show_and_run(command)
}
