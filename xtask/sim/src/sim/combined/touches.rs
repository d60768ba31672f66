//! Touches, which renew a value's expiry time. A touch must change no version, and an acknowledged one must not be lost.

use super::{
    client::{Checked, Client},
    ledger::{Freshness, Key, Version, Versions},
    workloads::Failure,
};
use std::time::Duration;

/// The touches of one key.
#[derive(Debug, Clone, Default)]
pub(super) struct Touches {
    /// Those that run, or whose outcome is unknown.
    open: usize,
    last_end: Option<Duration>,
    /// The versions that a finished touch may have renewed.
    versions: Versions,
}

impl Touches {
    pub(super) fn begin(&mut self) {
        self.open += 1;
    }

    /// Notes that a touch has a certain outcome. `written` are the versions that it may have found.
    pub(super) fn end(&mut self, now: Duration, written: &Versions) {
        self.open -= 1;
        self.last_end = Some(now);
        self.versions.extend(written);
    }

    /// Notes that no touch can take effect any more.
    pub(super) fn settle(&mut self, written: &Versions) {
        if std::mem::take(&mut self.open) > 0 {
            self.versions.extend(written);
        }
    }

    pub(super) fn is_uncertain(&self) -> bool {
        self.open > 0
    }

    /// Whether a touch may have taken effect after `time`.
    pub(super) fn has_any_since(&self, time: Duration) -> bool {
        self.is_uncertain() || self.last_end >= Some(time)
    }

    pub(super) fn may_cover(&self, version: Version) -> bool {
        self.is_uncertain() || self.versions.contains(&version)
    }
}

impl Client<'_> {
    pub(super) async fn touch(&self, key: Key) -> Checked {
        self.until_writable(key).await;
        let what = format!("a touch of key {key}");
        let quorum = self.contract.quorum;
        let began = self.now();

        self.site.record(self.workload, key, |record| record.touches.begin());
        let response =
            self.send(&what, async move |workload, node| workload.touch(&node, key, quorum).await).await?;
        self.site.record(self.workload, key, |record| {
            record.last_write_at = self.now();
            if !matches!(response, Err(Failure::Unknown(_))) {
                let written = record.written_versions();
                record.touches.end(self.now(), &written);
            }
        });

        match response {
            // A touch reads with the bucket's R, as a condition does.
            Ok(was_found) if self.contract.uses_conditions => {
                self.check_touch(&what, key, was_found, began).await
            }
            response => Ok(response.map(drop)),
        }
    }

    /// Checks that a read agrees with a touch that `began` then, unless a write has overlapped them.
    async fn check_touch(&self, what: &str, key: Key, was_found: bool, began: Duration) -> Checked {
        let reading = match self.read(key).await? {
            Ok(reading) => reading,
            Err(failure) => return Ok(Err(failure)),
        };
        let is_undisturbed = self.site.record(self.workload, key, |record| {
            record.covers(began, Freshness::Current)
                && record.writes_since(began) == 0
                && !record.is_uncertain()
        });

        if is_undisturbed && (was_found != reading.newest.is_some() || was_found != reading.is_touched) {
            return Err(
                self.describe(what, &format!("it returns {was_found}, and a read then finds {reading:?}"))
            );
        }
        Ok(Ok(()))
    }
}
