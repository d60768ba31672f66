//! The soak's folder, with its checkout, its record and its one background process.
//!
//! The worker holds a lock on a file for as long as it lives. The kernel releases it, so a kill or a reboot never leaves a
//! soak that seems to run, and the process id in the file is never used after the process has ended.

use crate::git::git;
use anyhow::{Context, bail};
use nix::{
    sys::signal::{Signal, killpg},
    unistd::Pid,
};
use std::{
    env,
    fs::{self, File, TryLockError},
    io::Write as _,
    os::unix::process::CommandExt as _,
    path::{Path, PathBuf},
    process::Command,
    time::Duration,
};

const STOP_INTERVAL: Duration = Duration::from_millis(200);

pub(super) struct SoakHome(PathBuf);

/// The right to change the checkout and the record.
pub(super) struct SoakLock(File);

impl SoakHome {
    /// Opens `rondel/soak` in the user's cache folder.
    pub(super) fn of_user() -> anyhow::Result<Self> {
        let given = env::var_os("XDG_CACHE_HOME").map(PathBuf::from).filter(|path| path.is_absolute());
        let cache = given.or_else(|| env::home_dir().map(|home| home.join(".cache")));
        Self::at(cache.context("set HOME or XDG_CACHE_HOME")?.join("rondel/soak"))
    }

    fn at(folder: PathBuf) -> anyhow::Result<Self> {
        fs::create_dir_all(&folder).with_context(|| format!("cannot make {}", folder.display()))?;
        Ok(Self(folder))
    }

    pub(super) fn tree(&self) -> PathBuf {
        self.0.join("tree")
    }

    pub(super) fn record(&self) -> PathBuf {
        self.0.join("record.json")
    }

    pub(super) fn log(&self) -> PathBuf {
        self.0.join("log")
    }

    pub(super) fn step_logs(&self) -> PathBuf {
        self.0.join("logs")
    }

    /// The folder for the fault schedules of failed seeds.
    pub(super) fn schedules(&self) -> PathBuf {
        self.0.join("schedules")
    }

    /// Gives the checkout exactly the tracked files of `commit`. Its build folder stays.
    pub(super) fn check_out(&self, source: &Path, commit: &str) -> anyhow::Result<()> {
        let tree = self.tree();
        fs::create_dir_all(&tree)?;
        git(&tree, &["init", "--quiet"])?;

        // The source may have dropped the soak's commit since, by a rebase.
        if resolve_commit(&tree, commit).is_err() {
            let source = source.to_string_lossy();
            git(&tree, &["fetch", "--quiet", "--force", "--tags", "--update-shallow", &source, commit])?;
        }
        git(&tree, &["checkout", "--quiet", "--force", "--detach", commit])?;
        Ok(())
    }

    pub(super) fn lock(&self) -> anyhow::Result<SoakLock> {
        let file = self.open_lock()?;
        match file.try_lock() {
            Ok(()) => file.set_len(0)?,
            Err(TryLockError::WouldBlock) => bail!("the soak is running already"),
            Err(TryLockError::Error(error)) => return Err(error.into()),
        }
        Ok(SoakLock(file))
    }

    pub(super) fn is_running(&self) -> anyhow::Result<bool> {
        match self.open_lock()?.try_lock_shared() {
            Ok(()) => Ok(false),
            Err(TryLockError::WouldBlock) => Ok(true),
            Err(TryLockError::Error(error)) => Err(error.into()),
        }
    }

    /// Starts a process that outlives this one and its terminal, and hands the lock to it.
    pub(super) fn start_worker(&self, mut command: Command, lock: SoakLock) -> anyhow::Result<()> {
        let SoakLock(mut lock) = lock;
        let log = File::options().create(true).append(true).open(self.log())?;

        // The lock belongs to the open file, which the worker inherits as its standard input.
        command.stdin(lock.try_clone()?).stdout(log.try_clone()?).stderr(log).process_group(0);
        let worker = command.spawn().context("cannot start the soak")?;
        Ok(lock.write_all(worker.id().to_string().as_bytes())?)
    }

    pub(super) fn wait_for_worker(&self) -> anyhow::Result<()> {
        Ok(self.open_lock()?.lock_shared()?)
    }

    /// Returns when the worker has ended its step's processes and itself.
    pub(super) fn stop_worker(&self) -> anyhow::Result<()> {
        // The worker misses a signal that arrives between two steps, so one is not enough.
        while self.is_running()? {
            if let Ok(group) = fs::read_to_string(self.0.join("lock"))?.parse() {
                // It may have ended a moment ago.
                _ = killpg(Pid::from_raw(group), Signal::SIGTERM);
            }
            #[expect(clippy::disallowed_methods, reason = "a development task runs in real time")]
            std::thread::sleep(STOP_INTERVAL);
        }
        Ok(())
    }

    fn open_lock(&self) -> anyhow::Result<File> {
        let path = self.0.join("lock");
        let file = File::options().read(true).write(true).create(true).truncate(false).open(&path);
        file.with_context(|| format!("cannot open {}", path.display()))
    }
}

/// Returns the full hash of the commit that `revision` names.
pub(super) fn resolve_commit(repository: &Path, revision: &str) -> anyhow::Result<String> {
    let commit = format!("{revision}^{{commit}}");
    git(repository, &["rev-parse", "--verify", "--end-of-options", &commit])
        .with_context(|| format!("`{revision}` names no commit in {}", repository.display()))
}

pub(super) fn has_uncommitted_changes(repository: &Path) -> anyhow::Result<bool> {
    Ok(!git(repository, &["status", "--porcelain"])?.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_worker_keeps_others_out_until_it_is_stopped() {
        let folder = tempfile::tempdir().unwrap();
        let home = SoakHome::at(folder.path().into()).unwrap();
        let mut worker = Command::new("sleep");
        worker.arg("600");

        home.start_worker(worker, home.lock().unwrap()).unwrap();
        assert!(home.is_running().unwrap());
        assert!(home.lock().is_err());

        home.stop_worker().unwrap();
        assert!(!home.is_running().unwrap());
    }

    #[test]
    fn the_checkout_stays_on_its_commit_while_the_source_changes() {
        let source = tempfile::tempdir().unwrap();
        let folder = tempfile::tempdir().unwrap();
        let home = SoakHome::at(folder.path().into()).unwrap();
        let commit = |text: &str| {
            fs::write(source.path().join("file"), text).unwrap();
            crate::git::commit_all(source.path());
            resolve_commit(source.path(), "HEAD").unwrap()
        };
        let text_at = |commit: &str| {
            home.check_out(source.path(), commit).unwrap();
            fs::read_to_string(home.tree().join("file")).unwrap()
        };

        let first = commit("one");
        let second = commit("two");
        fs::write(source.path().join("file"), "uncommitted").unwrap();
        assert_eq!(text_at(&first), "one");
        assert_eq!(text_at(&second), "two");

        fs::remove_dir_all(source.path().join(".git")).unwrap();
        assert_eq!(text_at(&first), "one");
    }
}
