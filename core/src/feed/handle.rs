//! The handle to one feed: its requests, and the changes of its state.

use super::{
    Deferral, FailingKey, FeedDefinition, FeedError, FeedState, FeedStatus, Page, Poll, RawChange, Receipt,
};
use crate::{
    Cluster,
    consensus::{FEEDS, FORMAT_OF_DELIVERY, FeedPhase, FeedRecord, PropertySet},
    feed::request::{self, Coordinator},
    node::ChangeError,
};
use rondel_proto::boxed;
use std::sync::Arc;

/// A handle to one feed. It never refers to a later feed with the same name.
#[derive(Debug, Clone)]
pub struct Feed {
    pub(super) cluster: Cluster,
    pub(crate) record: Arc<FeedRecord>,
    definition: FeedDefinition,
}

impl Feed {
    pub(super) fn new(cluster: &Cluster, record: &Arc<FeedRecord>) -> Self {
        Self { cluster: cluster.clone(), record: record.clone(), definition: FeedDefinition::of(record) }
    }

    /// Returns the feed's name.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.record.name
    }

    /// Returns the random number that distinguishes the feed from others that have had its name.
    #[must_use]
    pub fn id(&self) -> u64 {
        self.record.id
    }

    /// Returns the feed's definition.
    #[must_use]
    pub fn definition(&self) -> &FeedDefinition {
        &self.definition
    }

    /// Returns the state that the feed had when this handle was obtained.
    #[must_use]
    pub fn state(&self) -> FeedState {
        match &self.record.phase {
            FeedPhase::Creating => FeedState::Creating,
            FeedPhase::Active => FeedState::Active,
            FeedPhase::Expired(reason) => FeedState::Expired { reason: reason.clone() },
        }
    }

    /// Acknowledges the poll's receipts, and returns the next changes. Dropping the future loses nothing.
    ///
    /// # Errors
    /// [`FeedError::Expired`], also for a cursor of another feed. [`FeedError::Unavailable`] if every pending key lacks
    /// a majority of its owners; the call may then be repeated on any node.
    #[boxed]
    pub async fn next(&self, poll: &Poll) -> Result<Page, FeedError> {
        request::next(self.cluster.shared(), &self.record, poll).await
    }

    /// Acknowledges changes. A receipt does not cover later writes of its key.
    ///
    /// # Errors
    /// [`FeedError::Unavailable`] if a receipt has reached no owner. Its change is then delivered again.
    #[boxed]
    pub async fn acknowledge(&self, receipts: &[Receipt]) -> Result<(), FeedError> {
        self.coordinator()?.acknowledge(receipts).await
    }

    /// Acknowledges a change that the consumer has failed to handle, and counts it as a dead letter.
    ///
    /// # Errors
    /// As [`Feed::acknowledge`].
    #[boxed]
    pub async fn give_up(&self, receipt: &Receipt) -> Result<(), FeedError> {
        self.cluster.shared().metrics.feeds.dead_letters.increment(1);
        self.acknowledge(std::slice::from_ref(receipt)).await
    }

    /// Acknowledges a key's current state without delivering it, and returns whether it was pending.
    ///
    /// # Errors
    /// [`FeedError::Unavailable`] if the key lacks a majority of its owners, or a new feed's scan has not reached it.
    #[boxed]
    pub async fn skip(&self, key: &[u8]) -> Result<bool, FeedError> {
        let coordinator = self.coordinator()?;
        let had_repair = self.cancel_repairs(key).await?;
        let Some(change) = coordinator.pending_change(key).await? else { return Ok(had_repair) };

        coordinator.await_scan(change.key).await?;
        coordinator.acknowledge(&[change.receipt]).await?;
        Ok(true)
    }

    /// Puts changes back, so that they come again later and hold up no others. They count towards the retention
    /// meanwhile. A write of the key makes it due at once.
    ///
    /// The first deferral permanently excludes earlier releases from the cluster.
    ///
    /// # Errors
    /// [`FeedError::Unavailable`] if a deferral has reached no owner. Its change then comes early.
    #[boxed]
    pub async fn defer(&self, deferrals: &[Deferral]) -> Result<(), FeedError> {
        if deferrals.is_empty() {
            return Ok(());
        }
        self.cluster.operator().require_format(FORMAT_OF_DELIVERY).await?;
        self.coordinator()?.defer(deferrals).await
    }

    /// Delivers a key's current state now, also if it is deferred or acknowledged. Returns false if the cluster has no
    /// trace of the key. Like [`Feed::defer`], it excludes earlier releases.
    ///
    /// # Errors
    /// [`FeedError::Unavailable`]. The call may be repeated.
    #[boxed]
    pub async fn retry(&self, key: &[u8]) -> Result<bool, FeedError> {
        self.cluster.operator().require_format(FORMAT_OF_DELIVERY).await?;
        self.coordinator()?.requeue(key).await
    }

    /// Returns the change of a receipt, unless that is acknowledged or its key has been written since.
    ///
    /// # Errors
    /// [`FeedError::Unavailable`] if the key lacks a majority of its owners.
    #[boxed]
    pub async fn pending_change(&self, receipt: &Receipt) -> Result<Option<RawChange>, FeedError> {
        self.coordinator()?.change_of(receipt).await
    }

    /// Asks the members that are up for the keys whose changes have been deferred: at most
    /// [`FAILING_KEYS_MAX`](super::FAILING_KEYS_MAX).
    #[boxed]
    pub async fn failing_keys(&self) -> Vec<FailingKey> {
        match self.coordinator() {
            Ok(coordinator) if self.cluster.has_format(FORMAT_OF_DELIVERY) => {
                coordinator.failing_keys().await
            }
            _ => Vec::new(),
        }
    }

    /// Asks the members that are up for the feed's backlog. A feed that is not active has none.
    #[boxed]
    pub async fn status(&self) -> FeedStatus {
        match self.coordinator() {
            Ok(coordinator) => coordinator.status().await,
            Err(FeedError::Expired { reason, .. }) => FeedStatus::failed(reason),
            Err(error) => FeedStatus::failed(error.to_string()),
        }
    }

    /// Changes the feed's retention, owner or metadata, and keeps its backlog. Returns a handle with the new definition.
    ///
    /// The first change permanently excludes earlier releases from the cluster.
    ///
    /// # Errors
    /// [`FeedError::Invalid`] if another part of the definition differs, and [`FeedError::Expired`] or
    /// [`FeedError::NotFound`] if the feed has ended. [`FeedError::Unavailable`], also if another change has come
    /// since this handle was obtained. The call may then be repeated with a new handle.
    #[boxed]
    pub async fn update(&self, definition: &FeedDefinition) -> Result<Self, FeedError> {
        let own = &self.record;
        let wanted =
            definition.to_record(self.cluster.shared(), &own.name, own.lineage, FeedPhase::Active)?;
        if (&wanted.service, &wanted.prefix, wanted.starts_now) != (&own.service, &own.prefix, own.starts_now)
        {
            return Err(FeedError::Invalid("the keys of a feed and its start can't be changed".into()));
        }
        self.coordinator()?;
        if definition.rounded() == self.definition {
            // This handle may be outdated, so that the change only seems to be made already.
            self.cluster.confirm_state().await?;
            let current = self.cluster.properties_of(FEEDS).current();
            let held = current.get(self.name()).and_then(FeedRecord::of_set);
            if held.is_some_and(|held| held.id == own.id && FeedDefinition::of(&held) == self.definition) {
                return Ok(self.clone());
            }
        }
        self.cluster.operator().require_format(FORMAT_OF_DELIVERY).await?;

        let updated = FeedRecord { id: own.id, ..wanted };
        let change = |held: Option<&PropertySet>| {
            let held = held.and_then(FeedRecord::of_set).filter(|held| held.id == own.id);
            let held = held.ok_or_else(|| FeedError::NotFound(own.name.clone()))?;
            if let FeedPhase::Expired(reason) = held.phase {
                return Err(FeedError::Expired { name: held.name, reason });
            }
            if ![&self.definition, &definition.rounded()].contains(&&FeedDefinition::of(&held)) {
                return Err(FeedError::Unavailable("another request has changed the feed meanwhile".into()));
            }
            Ok(Some(updated.to_set()))
        };
        self.cluster.properties_of(FEEDS).change(self.name(), change).await?;
        Ok(Self::new(&self.cluster, &Arc::new(updated)))
    }

    /// Deletes the feed. The members free its space in the background.
    ///
    /// # Errors
    /// [`FeedError::Unavailable`]. The call may be repeated.
    #[boxed]
    pub async fn delete(&self) -> Result<(), FeedError> {
        self.change_phase(&|_| None).await?;
        self.remove_call_logs().await;
        Ok(())
    }

    pub(crate) async fn expire(&self, reason: &str) -> Result<(), FeedError> {
        self.change_phase(&|held| Some(expired(held, reason))).await
    }

    /// Expires the feed for a change that is older than the retention, unless an operator has extended that meanwhile.
    pub(crate) async fn expire_overdue(&self) -> Result<(), FeedError> {
        let retention_s = self.record.retention_s;
        let reason = format!("a change was not acknowledged within the retention of {retention_s} s");
        self.change_phase(&|held| match held.retention_s <= retention_s {
            true => Some(expired(held, &reason)),
            false => Some(held.phase.clone()),
        })
        .await
    }

    /// Deletes the feed if it is still being created.
    pub(crate) async fn abandon(&self) -> Result<(), FeedError> {
        self.change_phase(&|held| Some(held.phase.clone()).filter(|phase| *phase != FeedPhase::Creating))
            .await
    }

    /// Has all members record a feed that starts now, and commits it as active.
    pub(super) async fn activate(&self) -> Result<(), FeedError> {
        let enlisted = Coordinator::of_live(self.cluster.shared(), &self.record)?.enlist_all().await;
        if enlisted.is_err() {
            self.abandon().await?;
            return enlisted;
        }

        let activate = |held: &FeedRecord| match &held.phase {
            FeedPhase::Creating => Some(FeedPhase::Active),
            phase => Some(phase.clone()),
        };
        self.change_phase(&activate).await?;
        self.coordinator().map(drop)
    }

    pub(crate) fn coordinator(&self) -> Result<Coordinator<'_>, FeedError> {
        Coordinator::new(self.cluster.shared(), &self.record)
    }

    /// Commits another phase, or with `None` the deletion. Does nothing if the name belongs to another feed by now.
    async fn change_phase(
        &self,
        to: &(dyn Fn(&FeedRecord) -> Option<FeedPhase> + Sync),
    ) -> Result<(), FeedError> {
        let change = |held: Option<&PropertySet>| {
            let Some(record) = held.and_then(FeedRecord::of_set).filter(|record| record.id == self.id())
            else {
                return Ok(held.cloned());
            };
            Ok(to(&record).map(|phase| FeedRecord { phase, ..record }.to_set()))
        };
        self.cluster.properties_of(FEEDS).change(self.name(), change).await
    }
}

/// Returns the phase of a feed that expires now, or has expired before.
fn expired(record: &FeedRecord, reason: &str) -> FeedPhase {
    match &record.phase {
        FeedPhase::Expired(earlier) => FeedPhase::Expired(earlier.clone()),
        FeedPhase::Creating | FeedPhase::Active => FeedPhase::Expired(reason.to_owned()),
    }
}

impl From<ChangeError> for FeedError {
    fn from(error: ChangeError) -> Self {
        match error {
            ChangeError::Refused(why) => Self::Invalid(why),
            ChangeError::Undecided(why) => Self::Unavailable(why),
        }
    }
}
