//! Reads heads and sends commands to them, in the schema that the cluster allows.

use super::{
    Change, Command, Context, Failure, Head, HeadKey, Outcome, Recall,
    command::{Execute, Reply},
    operations::Rejection,
    v1, v2,
};
use crate::{Error, Store, Versioning, error::LOCKED, pages::RecallNeeds};
use rondel_core::{
    proto::boxed,
    register::{RegisterError, Registers},
};

/// How often an operation starts again because other requests have changed the key's pages.
pub(crate) const ATTEMPTS_MAX: usize = 64;
/// Replies of the first schema lack the head's size, so one in this many new versions makes the node look it up.
const VERSIONS_PER_PROBE: u64 = 32;

impl Store {
    /// Reads a head. The result reflects every change that was acknowledged before the call.
    #[boxed]
    pub(crate) async fn read_head(&self, key: &HeadKey) -> Result<Head, Error> {
        Ok(self.heads()?.get(key.encode()).await?.map(|found| found.value).unwrap_or_default())
    }

    /// As [`Store::read_head`], but fails with [`Error::MissingData`] if too few replicas of the head are intact.
    #[boxed]
    pub(crate) async fn read_head_unless_lost(&self, key: &HeadKey) -> Result<Head, Error> {
        match self.heads()?.get(key.encode()).await {
            Err(error @ RegisterError::LostMajority { .. }) => Err(Error::MissingData(error.to_string())),
            found => Ok(found?.map(|found| found.value).unwrap_or_default()),
        }
    }

    /// Applies a change that concerns neither locks nor the outbox.
    pub(crate) async fn edit_head(&self, key: &HeadKey, change: Change) -> Result<Outcome, Error> {
        self.execute(key, change.into(), Context::default()).await
    }

    /// Applies a command atomically. A conflict with a concurrent change is [`Error::Replaced`].
    pub(crate) async fn execute(
        &self,
        key: &HeadKey,
        command: Command,
        context: Context,
    ) -> Result<Outcome, Error> {
        self.execute_with(key, command, context, Vec::new()).await
    }

    /// As [`Store::execute`], with versions that the caller has read from pages.
    #[boxed]
    pub(crate) async fn execute_with(
        &self,
        key: &HeadKey,
        command: Command,
        context: Context,
        recalls: Vec<Recall>,
    ) -> Result<Outcome, Error> {
        let mut message = Execute { command, context, recalls, nonce: self.env().random_u64() };
        let mut has_spilled = false;
        let mut has_awaited_clocks = message.context.clock_ms == 0;

        // A command that has failed has changed nothing, so it can be sent again.
        for _ in 0..ATTEMPTS_MAX {
            let reply = self.send(key, &message).await?;
            self.0.metrics.events_dropped.increment(reply.dropped_events);
            if reply.longest_list > self.page_sizes().list_max() as u64 {
                self.spill_in_background(key);
            }

            let Outcome::Failed(failure) = reply.outcome else {
                self.hint_couriers(key, &message.context);
                return Ok(reply.outcome);
            };
            match failure {
                Failure::NeedsRecall => {
                    let is_delete = matches!(message.command, Command::Change(Change::Delete { .. }, _));
                    let needs = RecallNeeds { subjects: message.subjects(), is_delete };
                    message.recalls = self.read_recalls(key, needs).await?;
                }
                Failure::Rejected(Rejection::Limit(_)) if !has_spilled => {
                    self.spill(key).await?;
                    has_spilled = true;
                }
                Failure::Rejected(rejection) => return Err(rejection.into()),
                Failure::Conflict => return Err(Error::Replaced),
                Failure::Locked(_) if !has_awaited_clocks => {
                    message.context.clock_ms = self.await_lock_clock().await?;
                    has_awaited_clocks = true;
                }
                Failure::Locked(why) => {
                    self.0.metrics.lock_refusals.increment(1);
                    return Err(Error::Invalid(format!("{LOCKED}: {why}")));
                }
            }
        }
        Err(Error::Overloaded)
    }

    async fn send(&self, key: &HeadKey, message: &Execute) -> Result<Reply, Error> {
        let heads = if message.command.frees_room() { self.heads()?.frees_room() } else { self.heads()? };
        if self.keeps_records() {
            return Ok(heads.alter(key.encode(), message).await?);
        }

        let message = &v2::Execute::from(message.clone());
        if !self.has_excluded_earlier_releases() {
            match self.send_in_first_schema(&heads, key, message).await {
                Ok(Some(outcome)) => return Ok(outcome.into()),
                Ok(None) => self.exclude_earlier_releases().await?,
                // Another node has excluded the earlier releases.
                Err(RegisterError::Refused(why)) if why.contains(v1::OUTDATED) => {}
                Err(error) => return Err(error.into()),
            }
        }
        Ok(heads.alter(key.encode(), message).await?)
    }

    /// Returns `None` if the first schema can't express the message.
    async fn send_in_first_schema(
        &self,
        heads: &Registers<Head>,
        key: &HeadKey,
        message: &v2::Execute,
    ) -> Result<Option<Outcome>, RegisterError> {
        if message.context != v2::Context::default() || !message.recalls.is_empty() {
            return Ok(None);
        }

        match message.command.clone() {
            Command::Change(change, extension) if extension.is_empty() => {
                if adds_version(&change)
                    && message.nonce.is_multiple_of(VERSIONS_PER_PROBE)
                    && self.spills_early()
                {
                    self.spill_in_background(key);
                }
                Ok(Some(heads.alter(key.encode(), &v1::Edit { change, nonce: message.nonce }).await?.into()))
            }
            Command::Repair { serial, object, replaces, data_key: None } => {
                let is_repaired = heads.alter(key.encode(), &v1::Repair { serial, object, replaces }).await?;
                Ok(Some(if is_repaired { Outcome::Done } else { Outcome::Failed(Failure::Conflict) }))
            }
            _ => Ok(None),
        }
    }
}

fn adds_version(change: &Change) -> bool {
    match change {
        Change::Commit(new) => new.versioning == Versioning::Enabled,
        Change::Delete { id, versioning, .. } => id.is_none() && *versioning == Versioning::Enabled,
        Change::Restore { version, .. } => !version.is_null,
        _ => false,
    }
}

impl From<Rejection> for Error {
    fn from(rejection: Rejection) -> Self {
        match rejection {
            Rejection::NoSuchKey => Self::NoSuchKey,
            Rejection::NoSuchVersion => Self::NoSuchVersion,
            Rejection::NoSuchUpload => Self::NoSuchUpload,
            Rejection::PreconditionFailed => Self::PreconditionFailed,
            Rejection::Limit(why) => Self::Invalid(why),
        }
    }
}
