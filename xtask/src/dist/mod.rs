//! Release packaging: a Debian package, an archive of the same files for other systems, and their SHA-256 sums; or an
//! archive with a static binary for any Linux.
//!
//! The binary generates the man pages and shell completions. The other files are under `deploy/`.

mod files;
mod pgo;
mod program;
mod training;

use anyhow::{Context, bail};
use clap::Args;
use program::Program;
use std::{
    fs,
    path::{Path, PathBuf},
    process::Command,
};
use xtask::cargo::{root, run as show_and_run};

/// What is needed, and the Debian package that has it.
const TOOLS: [(&str, &str); 4] =
    [("dpkg-deb", "dpkg"), ("dpkg-shlibdeps", "dpkg-dev"), ("strip", "binutils"), ("tar", "tar")];
/// Packagers name themselves in the environment, as for Debian's own tools.
const MAINTAINER: (&str, &str) = ("The Rondel maintainers", "maintainers@rondel.invalid");

/// What to package.
#[derive(Args)]
pub(crate) struct Options {
    /// A program that is built already; without it, a release is built, trained on a local cluster, and built again
    #[arg(long, value_name = "FILE")]
    program: Option<PathBuf>,
    /// Build a static program for this target, as in `x86_64-unknown-linux-musl`, and make an archive for any Linux
    #[arg(long, value_name = "TRIPLE", conflicts_with_all = ["program", "check"])]
    target: Option<String>,
    /// Build with this stored profile instead of training a new one, to reproduce a release
    #[arg(long, value_name = "FILE", conflicts_with_all = ["program", "no_pgo"])]
    profile_data: Option<PathBuf>,
    /// Build once, without profile-guided optimisation
    #[arg(long)]
    no_pgo: bool,
    /// Fail, rather than warn, if this machine can't train a profile
    #[arg(long, conflicts_with_all = ["program", "no_pgo"])]
    pgo: bool,
    /// Only run the training's workload on --program, and make no package
    #[arg(long, requires = "program", conflicts_with = "check")]
    replay_training: bool,
    /// The first port of the training cluster
    #[arg(long, default_value_t = 18_900)]
    base_port: u16,
    /// Which package of the same version this is
    #[arg(long, default_value_t = 1)]
    revision: u32,
    /// The folder for the packages, relative to the workspace's root
    #[arg(long, value_name = "DIR", default_value = "target/dist")]
    output: PathBuf,
    /// Test the package under systemd, and the container image; this takes minutes, root and `mmdebstrap`
    #[arg(long)]
    check: bool,
}

/// One build of the package.
struct Package {
    version: String,
    architecture: String,
    /// When its sources were committed, in seconds since 1970: the same sources give the same package.
    committed: String,
    maintainer: String,
}

/// Leaves everything in the output folder.
pub(crate) fn run(options: &Options) -> anyhow::Result<()> {
    if let Some(program) = options.program.as_ref().filter(|_| options.replay_training) {
        return training::replay(Program::at(program)?.path(), options.base_port);
    }

    // A static program gets no package.
    needs(if options.target.is_some() { &TOOLS[3..] } else { &TOOLS })?;
    let dist: PathBuf = root()?.join(&options.output);
    fs::create_dir_all(&dist).with_context(|| format!("cannot make {}", dist.display()))?;

    let target = options.target.as_deref();
    let profile = profile(options)?;
    let program = match (&options.program, &profile) {
        (Some(program), _) => Program::at(program)?,
        (None, Some(profile)) => pgo::build(target, profile)?,
        (None, None) => Program::build(target, None)?,
    };
    let package: PathBuf = build(&program, profile.as_deref(), options.revision, &dist)?;
    if options.check {
        let mut check = Command::new(root()?.join("xtask/packages/check"));
        check.arg(program.path()).arg(&package);
        show_and_run(check)?;
    }
    println!("\npackages are in {}", dist.display());
    Ok(())
}

/// Returns the profile that guides the build, if any does.
fn profile(options: &Options) -> anyhow::Result<Option<Vec<u8>>> {
    if let Some(path) = &options.profile_data {
        return fs::read(path).map(Some).with_context(|| format!("cannot read {}", path.display()));
    }
    if options.no_pgo || options.program.is_some() {
        return Ok(None);
    }

    let target = options.target.as_deref();
    match pgo::check_tools(target) {
        Ok(profdata) => pgo::train(&profdata, target, options.base_port).map(Some),
        Err(error) if options.pgo => Err(error),
        Err(error) => {
            eprintln!("warning: the binary is not profile-guided: {error:#}");
            Ok(None)
        }
    }
}

/// Fails with the name of the package to install if a tool is missing.
fn needs(tools: &[(&str, &str)]) -> anyhow::Result<()> {
    for (tool, package) in tools {
        if Command::new(tool).arg("--version").output().is_err() {
            bail!("`{tool}` can't be run: install it with `apt install {package}`");
        }
    }
    Ok(())
}

/// Puts the package, the archive, the profile and their checksums into `to`. Returns the package's path, or the archive's if
/// there is no package.
fn build(program: &Program, profile: Option<&[u8]>, revision: u32, to: &Path) -> anyhow::Result<PathBuf> {
    let package = Package::of(program, revision)?;
    let work = tempfile::tempdir_in(to)?;
    let tree: PathBuf = work.path().join("tree");
    files::lay_out(program, &package, &tree)?;
    let is_static = program.is_static();
    let name = format!(
        "rondel_{}_{}{}",
        package.version,
        package.architecture,
        if is_static { "_static" } else { "" }
    );
    let (deb, archive) = (format!("{name}.deb"), format!("{name}.tar.gz"));

    let mut pack = Command::new("tar");
    pack.args(["--create", "--gzip", "--sort=name", "--owner=0", "--group=0", "--numeric-owner"])
        .arg(format!("--mtime=@{}", package.committed))
        .args(["--file", &archive, "--directory"])
        .args([&tree, Path::new("etc"), Path::new("usr")])
        .current_dir(to);
    show_and_run(pack)?;

    let profile_name = format!("{name}.profdata");
    if let Some(profile) = profile {
        fs::write(to.join(&profile_name), profile)?;
    }
    let sum = |files: &[&String]| -> anyhow::Result<()> {
        let files = files.iter().copied().chain(profile.map(|_| &profile_name));
        let sums: String = answer(Command::new("sha256sum").args(files).current_dir(to))?;
        Ok(fs::write(to.join(format!("{name}.sha256")), sums + "\n")?)
    };
    if is_static {
        sum(&[&archive])?;
        return Ok(to.join(archive));
    }

    files::add_control(&package, &tree, &dependencies(&tree, work.path())?)?;
    let mut pack = Command::new("dpkg-deb");
    pack.args(["--root-owner-group", "-Zxz", "--build"])
        .args([&tree, Path::new(&deb)])
        .env("SOURCE_DATE_EPOCH", &package.committed)
        .current_dir(to);
    show_and_run(pack)?;

    sum(&[&deb, &archive])?;
    Ok(to.join(deb))
}

impl Package {
    fn of(program: &Program, revision: u32) -> anyhow::Result<Self> {
        let told: String = answer(program.command().arg("--version"))?;
        let version: &str =
            told.strip_prefix("rondel ").with_context(|| format!("`{told}` is not Rondel's version"))?;
        let variable = |name: &str, default: &str| std::env::var(name).unwrap_or_else(|_| default.to_owned());
        let committed: String = match std::env::var("SOURCE_DATE_EPOCH") {
            Ok(seconds) => seconds,
            Err(_) => answer(Command::new("git").args(["log", "-1", "--format=%ct"]).current_dir(root()?))
                .context("outside of a clone, set SOURCE_DATE_EPOCH")?,
        };
        Ok(Self {
            version: format!("{version}-{revision}"),
            architecture: program.architecture()?,
            committed,
            maintainer: format!(
                "{} <{}>",
                variable("DEBFULLNAME", MAINTAINER.0),
                variable("DEBEMAIL", MAINTAINER.1)
            ),
        })
    }
}

/// The packages whose libraries the program loads, with the versions that it needs.
fn dependencies(tree: &Path, work: &Path) -> anyhow::Result<String> {
    // The tool works in the source folder of a package.
    fs::create_dir_all(work.join("debian"))?;
    fs::write(work.join("debian/control"), "Source: rondel\n\nPackage: rondel\nArchitecture: any\n")?;
    let mut ask = Command::new("dpkg-shlibdeps");
    ask.arg("-O").arg(tree.join("usr/bin/rondel")).current_dir(work);
    let told: String = answer(&mut ask)?;
    let libraries = told.strip_prefix("shlibs:Depends=").context("dpkg-shlibdeps names no libraries")?;
    Ok(libraries.to_owned())
}

/// A command's output, without the final newline.
fn answer(command: &mut Command) -> anyhow::Result<String> {
    let program: String = command.get_program().to_string_lossy().into_owned();
    let output = command.output().with_context(|| format!("cannot start `{program}`"))?;
    if !output.status.success() {
        bail!("`{program}` failed: {}", String::from_utf8_lossy(&output.stderr).trim());
    }
    Ok(String::from_utf8(output.stdout)
        .with_context(|| format!("`{program}` prints no text"))?
        .trim_end()
        .to_owned())
}
