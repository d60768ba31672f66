//! The handle to one feed: its requests, and the changes of its state.

use super::{FeedDefinition, FeedError, FeedState, FeedStatus, Page, Poll, Receipt};
use crate::{
    Cluster,
    consensus::{FEEDS, FeedPhase, FeedRecord, PropertySet},
    node::ChangeError,
    request::feed::{self, Coordinator},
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
        feed::next(self.cluster.shared(), &self.record, poll).await
    }

    /// Acknowledges changes. A receipt does not cover later writes of its key.
    ///
    /// # Errors
    /// [`FeedError::Unavailable`] if a receipt has reached no owner. Its change is then delivered again.
    #[boxed]
    pub async fn acknowledge(&self, receipts: &[Receipt]) -> Result<(), FeedError> {
        self.coordinator()?.acknowledge(receipts).await
    }

    /// Acknowledges a key's current state without delivering it, and returns whether it was pending.
    ///
    /// # Errors
    /// [`FeedError::Unavailable`] if the key lacks a majority of its owners, or a new feed's scan has not reached it.
    #[boxed]
    pub async fn skip(&self, key: &[u8]) -> Result<bool, FeedError> {
        let coordinator = self.coordinator()?;
        let Some(change) = coordinator.pending_change(key).await? else { return Ok(false) };

        coordinator.await_scan(change.key).await?;
        coordinator.acknowledge(&[change.receipt]).await?;
        Ok(true)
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

    /// Deletes the feed. The members free its space in the background.
    ///
    /// # Errors
    /// [`FeedError::Unavailable`]. The call may be repeated.
    #[boxed]
    pub async fn delete(&self) -> Result<(), FeedError> {
        self.change_phase(&|_| None).await
    }

    pub(crate) async fn expire(&self, reason: &str) -> Result<(), FeedError> {
        self.change_phase(&|phase| match phase {
            FeedPhase::Expired(_) => Some(phase),
            FeedPhase::Creating | FeedPhase::Active => Some(FeedPhase::Expired(reason.to_owned())),
        })
        .await
    }

    /// Deletes the feed if it is still being created.
    pub(crate) async fn abandon(&self) -> Result<(), FeedError> {
        self.change_phase(&|phase| (phase != FeedPhase::Creating).then_some(phase)).await
    }

    /// Has all members record a feed that starts now, and commits it as active.
    pub(super) async fn activate(&self) -> Result<(), FeedError> {
        let enlisted = Coordinator::of_live(self.cluster.shared(), &self.record)?.enlist_all().await;
        if enlisted.is_err() {
            self.abandon().await?;
            return enlisted;
        }

        let activate = |phase| Some(if phase == FeedPhase::Creating { FeedPhase::Active } else { phase });
        self.change_phase(&activate).await?;
        self.coordinator().map(drop)
    }

    pub(crate) fn coordinator(&self) -> Result<Coordinator<'_>, FeedError> {
        Coordinator::new(self.cluster.shared(), &self.record)
    }

    /// Commits another phase, or with `None` the deletion. Does nothing if the name belongs to another feed by now.
    async fn change_phase(
        &self,
        to: &(dyn Fn(FeedPhase) -> Option<FeedPhase> + Sync),
    ) -> Result<(), FeedError> {
        let change = |held: Option<&PropertySet>| {
            let Some(record) = held.and_then(FeedRecord::of_set).filter(|record| record.id == self.id())
            else {
                return Ok(held.cloned());
            };
            Ok(to(record.phase.clone()).map(|phase| FeedRecord { phase, ..record }.to_set()))
        };
        self.cluster.properties_of(FEEDS).change(self.name(), change).await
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
