//! Reloads the secrets and CA certificates of webhooks and S3 remotes.
//!
//! Each file loads by itself. If one can't be used, its previous content stays in effect, and the log, a metric and
//! `doctor` report that.

use crate::DeliveryTargets;
use metrics::{Recorder, describe_gauge, gauge};
use parking_lot::Mutex;
use rondel_core::env::{Env, disk_waits};
use std::{
    io,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

const WORKER: &str = "target-file-reload";
const RELOAD_INTERVAL: Duration = Duration::from_secs(2);

/// Reads a file, and decides which encodings are accepted.
pub(crate) type ReadText = fn(&Path) -> io::Result<String>;

impl DeliveryTargets {
    /// Spawns the task that reloads the files of the targets for as long as the node runs.
    pub fn watch_files(&self, env: &Env, recorder: &dyn Recorder) {
        let failing = metrics::with_local_recorder(recorder, || {
            let name = "rondel_cli_target_files_failing";
            describe_gauge!(name, "Files of webhooks and S3 remotes that can't be reloaded");
            gauge!(name)
        });
        if self.webhooks.is_empty() && self.s3_remotes.is_empty() {
            return;
        }

        let context = (self.clone(), env.clone(), failing);
        env.worker(WORKER).spawn(context, |(targets, env, failing)| async move {
            let mut logged = Vec::new();
            loop {
                env.sleep_to_tick(RELOAD_INTERVAL).await;
                let targets = targets.clone();
                let reloaded = env.worker(WORKER).watch(env.block(move || targets.reload_files())).await;
                let errors = reloaded.unwrap_or_else(|lost| vec![lost.to_string()]);

                for error in errors.iter().filter(|error| !logged.contains(*error)) {
                    tracing::error!(%error, "a changed file can't be used; its previous content stays in effect");
                }
                failing.set(errors.len() as f64);
                logged = errors;
            }
        });
    }

    fn reload_files(&self) -> Vec<String> {
        let of_webhooks =
            self.webhooks.iter().flat_map(|webhook| webhook.reload()).map(|error| error.to_string());
        let of_remotes =
            self.s3_remotes.iter().flat_map(|remote| remote.reload()).map(|error| error.to_string());
        of_webhooks.chain(of_remotes).collect()
    }
}

/// The last usable content of a file.
pub(crate) struct TargetFile<T> {
    path: PathBuf,
    read_text: ReadText,
    parse: fn(&str) -> Result<T, String>,
    /// The text, and its parsed form.
    loaded: Mutex<(String, Arc<T>)>,
}

impl<T> TargetFile<T> {
    pub(crate) fn load(
        path: &Path,
        read_text: ReadText,
        parse: fn(&str) -> Result<T, String>,
    ) -> Result<Self, String> {
        let text = read(path, read_text)?;
        let parsed = Arc::new(parse(&text)?);
        Ok(Self { path: path.to_owned(), read_text, parse, loaded: Mutex::new((text, parsed)) })
    }

    pub(crate) fn get(&self) -> Arc<T> {
        self.loaded.lock().1.clone()
    }

    /// Reads the file again, blocking the thread.
    pub(crate) fn reload(&self) -> Result<(), String> {
        let text = read(&self.path, self.read_text)?;

        let mut loaded = self.loaded.lock();
        if loaded.0 != text {
            let parsed = Arc::new((self.parse)(&text)?);
            *loaded = (text, parsed);
            drop(loaded);
            tracing::info!(file = %self.path.display(), "reloaded");
        }
        Ok(())
    }
}

fn read(path: &Path, read_text: ReadText) -> Result<String, String> {
    disk_waits::note_io();
    read_text(path).map_err(|error| format!("{}: {error}", path.display()))
}
