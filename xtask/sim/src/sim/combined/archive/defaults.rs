//! Checks the archive's default encryption and default retention.

use super::{
    Archive, BUCKET, DAY,
    model::State,
    requests::{self, Action, Outcome},
};
use crate::sim::combined::site::{CheckResult, DETECTION};
use rondel_s3::{Bucket, DefaultRetention, Lock, Period, RetentionMode};
use std::time::Duration;

const RETENTION: DefaultRetention =
    DefaultRetention { mode: RetentionMode::Compliance, period: Period::Days(1) };

impl Archive<'_> {
    /// Puts an object that only the bucket's defaults protect. All clocks must be right, and no other client may run.
    pub(super) async fn put_with_defaults(self) -> CheckResult {
        let requested = State { lock: Lock::default(), is_encrypted: false, ..self.new_object() };
        let index = self.journal().requests.len();

        self.set_defaults(true).await?;
        let began = self.state.now();
        let serial = match self.write(0, Action::Put(requested)).await? {
            Outcome::Done(serial) => serial,
            outcome => return Err(format!("a put with the bucket's defaults is {outcome:?}")),
        };
        // A node's reading of its peers' clocks is behind by the latency of their replies.
        let ends = began + DAY.saturating_sub(DETECTION)..=self.state.now() + DAY;
        self.set_defaults(false).await?;

        let found = self.insist("a get", |store| requests::get(store, 0, Some(serial))).await?;
        let retention = found.and_then(|(_, state)| state.lock.retention);
        if !retention
            .is_some_and(|it| it.mode == RETENTION.mode && ends.contains(&Duration::from_millis(it.until_ms)))
        {
            return Err(format!("{found:?} lacks the default retention, which ends in {ends:?}"));
        }

        // The next checkpoint compares the version and its replica with this state.
        let expected =
            State { lock: Lock { retention, has_legal_hold: false }, is_encrypted: true, ..requested };
        self.journal().requests[index].action = Action::Put(expected);
        self.journal().known.insert((0, serial), expected);
        Ok(())
    }

    async fn set_defaults(self, is_on: bool) -> CheckResult {
        let change = move |bucket: &mut Bucket| {
            bucket.change_settings(|settings| {
                settings.encrypts = is_on;
                settings.default_retention = is_on.then_some(RETENTION);
            });
        };

        self.insist("a change of the defaults", |store| async move {
            store.update_bucket(&*store.bucket(BUCKET).await?, change).await?;
            Ok(())
        })
        .await
    }
}
