//! Builds the binary to package: native, or static for a given target.

use super::answer;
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

    pub(super) fn build() -> anyhow::Result<Self> {
        show_and_run(dist_build()?)?;
        Self::at(&target_dir()?.join("dist/rondel"))
    }

    /// Builds a static binary. For another architecture, cargo's variables must name the linker and the runner, which
    /// is needed to generate the man pages.
    pub(super) fn for_target(target: &str) -> anyhow::Result<Self> {
        let variable =
            |name: &str| format!("CARGO_TARGET_{}_{name}", target.to_uppercase().replace('-', "_"));
        let mut build = dist_build()?;
        build.args(["--target", target]);
        // Strip now, since no tool for the target can do it later. Keep the symbols, which backtraces need.
        build.env("CARGO_PROFILE_DIST_STRIP", "debuginfo");
        // Cargo would take these in place of the target's.
        build.env_remove("RUSTFLAGS").env_remove("CARGO_ENCODED_RUSTFLAGS");
        let flags = env::var(variable("RUSTFLAGS")).unwrap_or_default();
        build.env(variable("RUSTFLAGS"), format!("{flags} -C target-feature=+crt-static").trim_start());
        show_and_run(build)?;
        let runner = env::var(variable("RUNNER")).unwrap_or_default();
        Ok(Self {
            runner: runner.split_whitespace().map(str::to_owned).collect(),
            target: Some(target.to_owned()),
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

pub(super) fn dist_build() -> anyhow::Result<Command> {
    cargo(["build", "--profile", "dist", "--locked", "--package", "rondel", "--bin", "rondel"])
}
