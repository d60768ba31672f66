//! Builds the binary to package: native, or static for a given target.

use super::{answer, pgo::rustc};
use anyhow::Context;
use std::{
    env, fs,
    path::{Path, PathBuf},
    process::Command,
};
use xtask::cargo::{cargo, run as show_and_run, target_dir};

/// Debian's names for architectures that Rust targets name differently.
const PROCESSORS: [(&str, &str); 4] =
    [("x86_64", "amd64"), ("aarch64", "arm64"), ("riscv64gc", "riscv64"), ("powerpc64le", "ppc64el")];

/// A program, and how this machine runs it.
pub(super) struct Program {
    path: PathBuf,
    /// The target of a static program.
    target: Option<String>,
    /// The emulator command, if the program is not native.
    runner: Vec<String>,
}

impl Program {
    pub(super) fn at(path: &Path) -> anyhow::Result<Self> {
        let path = fs::canonicalize(path).with_context(|| format!("there is no {}", path.display()))?;
        Ok(Self { path, target: None, runner: Vec::new() })
    }

    /// Builds the binary for this machine, or a static one for `static_target`, with a further flag for rustc.
    pub(super) fn build(static_target: Option<&str>, flag: Option<&str>) -> anyhow::Result<Self> {
        let host = rustc(&["--print", "host-tuple"])?;
        let target = static_target.unwrap_or(&host);
        let mut build =
            cargo(["build", "--profile", "dist", "--locked", "--package", "rondel", "--bin", "rondel"])?;
        // An explicit target keeps the flags away from build scripts and macros.
        build.args(["--target", target]);

        let inherited = match static_target {
            Some(target) => target_setting(target, "RUSTFLAGS"),
            None => env::var("RUSTFLAGS").unwrap_or_default(),
        };
        let mut flags: Vec<&str> = inherited.split_whitespace().chain(flag).collect();
        if static_target.is_some() {
            flags.push("-Ctarget-feature=+crt-static");
            // Strip now, since no tool for the target can do it later. Keep the symbols, which backtraces need.
            build.env("CARGO_PROFILE_DIST_STRIP", "debuginfo");
        }
        build.env("CARGO_ENCODED_RUSTFLAGS", flags.join("\x1f"));
        show_and_run(build)?;

        Ok(Self {
            runner: static_target.map(runner).unwrap_or_default(),
            target: static_target.map(str::to_owned),
            ..Self::at(&target_dir()?.join(target).join("dist/rondel"))?
        })
    }

    pub(super) fn path(&self) -> &Path {
        &self.path
    }

    pub(super) fn is_static(&self) -> bool {
        self.target.is_some()
    }

    /// Runs it on this machine.
    pub(super) fn command(&self) -> Command {
        match self.runner.split_first() {
            Some((runner, flags)) => {
                let mut command = Command::new(runner);
                command.args(flags).arg(&self.path);
                command
            }
            None => Command::new(&self.path),
        }
    }

    /// The Debian name of its architecture.
    pub(super) fn architecture(&self) -> anyhow::Result<String> {
        let Some(target) = &self.target else {
            return answer(Command::new("dpkg").arg("--print-architecture"));
        };
        let processor = target.split('-').next().unwrap_or_default();
        let of_debian = PROCESSORS.iter().find(|(name, _)| *name == processor);
        Ok(of_debian.map_or(processor, |(_, name)| name).to_owned())
    }
}

/// Returns the emulator command for another architecture, which is needed to generate the man pages.
pub(super) fn runner(target: &str) -> Vec<String> {
    target_setting(target, "RUNNER").split_whitespace().map(str::to_owned).collect()
}

/// Returns one of cargo's variables for a target.
fn target_setting(target: &str, name: &str) -> String {
    env::var(format!("CARGO_TARGET_{}_{name}", target.to_uppercase().replace('-', "_"))).unwrap_or_default()
}
