//! Tests the package in a fresh Debian system under systemd.

use super::needs;
use anyhow::Context;
use std::{
    fs,
    path::{Path, PathBuf},
    process::Command,
    time::Duration,
};
use xtask::{
    cargo::{run as show_and_run, run_within},
    ends::Ends,
};

const TOOLS: [(&str, &str); 3] =
    [("mmdebstrap", "mmdebstrap"), ("unshare", "util-linux"), ("ip", "iproute2")];
/// What the system has beside the essential packages. It has no network, so this includes what the package depends on.
const INCLUDED: &str = "--include=systemd,systemd-sysv,libgcc-s1";
/// The script that boots the system.
const BOOT: &str = include_str!("boot.sh");
/// The script that tests the package in it.
const STEPS: &str = include_str!("check.sh");
/// Runs the steps once the system has started, and ends it with their result.
const SERVICE: &str = "\
[Unit]
After=multi-user.target
SuccessAction=exit-force
FailureAction=exit-force
FailureActionExitStatus=1
SuccessActionExitStatus=0

[Service]
Type=oneshot
ExecStart=/bin/sh /packages/check.sh
StandardOutput=file:/packages/log
StandardError=inherit
";
/// Far more than the steps take on a busy machine.
const STEPS_MAX: Duration = Duration::from_mins(10);

/// Installs the first package, upgrades to the second, and removes it.
pub(super) fn run(first: &Path, second: &Path, folder: &Path) -> anyhow::Result<()> {
    needs(&TOOLS)?;
    let root: PathBuf = folder.join("root");
    let mut bootstrap = Command::new("mmdebstrap");
    bootstrap.args(["--variant=apt", INCLUDED, &release()?]).arg(&root);
    show_and_run(bootstrap)?;

    let packages: PathBuf = root.join("packages");
    for (name, package) in [("first", first), ("second", second)] {
        fs::create_dir_all(packages.join(name))?;
        fs::copy(package, packages.join(name).join("rondel.deb"))?;
    }
    fs::write(packages.join("check.sh"), STEPS)?;
    let units: PathBuf = root.join("etc/systemd/system");
    fs::write(units.join("check.service"), SERVICE)?;
    fs::create_dir_all(units.join("default.target.wants"))?;
    std::os::unix::fs::symlink("../check.service", units.join("default.target.wants/check.service"))?;

    let script: PathBuf = folder.join("boot.sh");
    fs::write(&script, BOOT)?;
    let mut boot = Command::new("sh");
    boot.arg(&script).arg(&root);
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let done = runtime.block_on(async { run_within(boot, STEPS_MAX, &mut Ends::listen()?).await });
    let log: String = fs::read_to_string(packages.join("log")).unwrap_or_default();
    println!("{log}");
    done.context("the last lines above say which step has failed")
}

/// The name of the Debian release that this machine has: the program needs its libraries, or later ones.
fn release() -> anyhow::Result<String> {
    let about: String = fs::read_to_string("/etc/os-release").context("this is no Linux system")?;
    let name = about.lines().find_map(|line| line.strip_prefix("VERSION_CODENAME="));
    Ok(name.context("/etc/os-release names no release")?.trim_matches('"').to_owned())
}
