//! Operations on the changes that a consumer has failed to handle: deferring, rejecting and retrying them.

use super::{Error, Principal, Server};
use crate::{
    admission::AdmissionError,
    feeds::{BucketFeed, LetterBox},
};
use bytes::Bytes;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use rondel_core::feed::{CHANGES_MAX, DEFERRAL_MAX, Deferral, FailingKey, Feed, FeedError, RECEIPTS_MAX};

/// The most rejections in one request. Each takes a read and a write.
pub(crate) const REJECTIONS_MAX: usize = CHANGES_MAX;
/// The most dead letters that one request retries.
const RETRIES_MAX: usize = 256;
const LETTERS_AT_ONCE: usize = 8;
const RETRIES_AT_ONCE: usize = 64;

/// The changes that a reader gives back.
#[derive(Debug, Default)]
pub(crate) struct FailedChanges {
    pub(crate) deferred: Vec<Deferral>,
    /// These become dead letters at once.
    pub(crate) rejected: Vec<Deferral>,
}

/// The keys that a request retries.
pub(crate) enum RetryScope {
    Key(Bytes),
    /// Some of the keys with dead letters.
    DeadLetters {
        after: Option<Bytes>,
    },
}

#[derive(Default)]
pub(crate) struct RetryOutcome {
    pub(crate) retried: u64,
    /// The keys of which the cluster has no trace. Their letters stay.
    pub(crate) gone: u64,
    /// The key after which more letters may follow.
    pub(crate) next: Option<Bytes>,
}

impl Server {
    /// Delivers the current states of keys now, and removes their dead letters.
    pub(crate) async fn retry_changes(
        &self,
        who: &Principal,
        name: &str,
        scope: RetryScope,
    ) -> Result<RetryOutcome, Error> {
        let feed = self.own_feed(who, name, None).await?;
        let request = feed.admit(&self.guard, who)?.charged().map_err(AdmissionError::from)?;

        let _turn = request.turn().await;
        let outcome = Box::pin(self.retry(who, &feed, scope)).await;
        self.audit_feed(who, "retry changes of", name, &feed.spec.bucket, &outcome);

        let outcome = outcome?;
        request.count_items((outcome.retried + outcome.gone).saturating_sub(1));
        Ok(outcome)
    }

    /// Defers changes, or makes dead letters of them. A change whose letter can't be stored is deferred with that error.
    pub(super) async fn put_back(
        &self,
        who: &Principal,
        feed: &BucketFeed,
        failed: FailedChanges,
    ) -> Result<(), Error> {
        failed.check_limits()?;
        let FailedChanges { mut deferred, mut rejected } = failed;

        let letters =
            LetterBox::of(feed, self.services.registry.cluster(), &self.services.kv, &self.guard, who);
        let Some((letters, settings)) = letters.as_ref().zip(feed.spec.dead_letters.as_ref()) else {
            if !rejected.is_empty() {
                return Err(without_dead_letters(feed));
            }
            return Ok(feed.feed.defer(&deferred).await?);
        };

        rejected.extend(deferred.extract_if(.., |deferral| settings.is_due(deferral.receipt.attempts())));
        let reject = |rejection| reject(feed, letters, rejection);
        let refused: Vec<_> =
            stream::iter(rejected).map(reject).buffered(LETTERS_AT_ONCE).boxed().try_collect().await?;

        deferred.extend(refused.into_iter().flatten());
        for deferrals in deferred.chunks(RECEIPTS_MAX) {
            feed.feed.defer(deferrals).await?;
        }
        Ok(())
    }

    async fn retry(
        &self,
        who: &Principal,
        feed: &BucketFeed,
        scope: RetryScope,
    ) -> Result<RetryOutcome, Error> {
        let letters =
            LetterBox::of(feed, self.services.registry.cluster(), &self.services.kv, &self.guard, who);
        let (keys, next) = match (scope, &letters) {
            (RetryScope::Key(key), _) => (vec![key], None),
            (RetryScope::DeadLetters { .. }, None) => return Err(without_dead_letters(feed)),
            (RetryScope::DeadLetters { after }, Some(letters)) => {
                feed.spec.check_dead_letters(&self.guard, who)?;
                let (keys, has_more) = letters.keys(after.as_deref(), RETRIES_MAX).await?;
                if has_more && keys.is_empty() {
                    return Err(FeedError::Unavailable(
                        "the listing of its dead letters has timed out".into(),
                    )
                    .into());
                }
                let next = keys.last().filter(|_| has_more).cloned();
                (keys, next)
            }
        };

        let letters = letters.as_ref();
        let retry = |key: Bytes| async move {
            let row = self.row_in_feed(feed, &key)?;
            match letters {
                Some(letters) => letters.retry(&key).await,
                None => Ok(feed.feed.retry(&row).await?),
            }
        };
        let found: Vec<bool> =
            stream::iter(keys).map(retry).buffered(LETTERS_AT_ONCE).boxed().try_collect().await?;

        let retried = found.iter().filter(|is_found| **is_found).count() as u64;
        Ok(RetryOutcome { retried, gone: found.len() as u64 - retried, next })
    }
}

impl FailedChanges {
    fn check_limits(&self) -> Result<(), Error> {
        if self.deferred.len() > RECEIPTS_MAX || self.rejected.len() > REJECTIONS_MAX {
            let limits = format!(
                "a request defers at most {RECEIPTS_MAX} changes, and rejects at most {REJECTIONS_MAX}"
            );
            return Err(Error::Bad(limits));
        }
        if self.deferred.iter().any(|deferral| deferral.delay > Some(DEFERRAL_MAX)) {
            return Err(Error::Bad("a change can be deferred by at most 7 days".into()));
        }
        Ok(())
    }
}

/// Stores a change's dead letter and acknowledges the change, unless it is outdated. Returns a deferral if that is refused.
async fn reject(
    feed: &BucketFeed,
    letters: &LetterBox<'_>,
    mut rejection: Deferral,
) -> Result<Option<Deferral>, Error> {
    let Some(change) = feed.feed.pending_change(&rejection.receipt).await? else { return Ok(None) };
    let error = &rejection.error[..rejection.error.floor_char_boundary(LetterBox::ERROR_BYTES_MAX)];

    match letters.store(&change, error).await {
        Ok(()) => feed.feed.give_up(&rejection.receipt).await?,
        Err(why) => {
            rejection.error = format!("{why}; before that, {error}");
            return Ok(Some(rejection));
        }
    }
    Ok(None)
}

/// Makes the failing keys due, because they have failed at a former target. One that can't be reached keeps its backoff.
pub(super) async fn end_backoffs(feed: &Feed) {
    let retry = |failing: FailingKey| async move { drop(feed.retry(&failing.key).await) };
    let retries = stream::iter(feed.failing_keys().await).map(retry).buffer_unordered(RETRIES_AT_ONCE);
    retries.boxed().collect::<()>().await;
}

fn without_dead_letters(feed: &BucketFeed) -> Error {
    let name = feed.feed.name();
    Error::Bad(format!(
        "the feed `{name}` has no dead letters: run `rondel feed update {name} --dead-letters BUCKET`"
    ))
}
