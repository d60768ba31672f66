//! Whole values, as backups have them, and bringing them back.

use super::{Client, UpdateError};
use crate::{
    command::{MergeBackup, Restore, RestoreReply, Whole},
    facts::Facts,
    key::Key,
};
use bytes::Bytes;
use rondel_core::{
    causal::Entries as _,
    proto::Msg,
    request::{Options, RequestError, Rows},
};

/// Whole values under way, each with its row.
#[derive(Debug)]
pub struct WholeValues(Rows<Facts>);

impl WholeValues {
    /// The next values, as archives, those that were removed included; `None` after the last. An error is the last: what
    /// has come is not all then.
    ///
    /// # Errors
    /// [`RequestError`]: a part of the ring can't be answered for.
    pub async fn next(&mut self) -> Option<Result<Vec<(Bytes, Bytes)>, RequestError>> {
        let page = self.0.next().await?;
        Some(page.map(|page| page.into_iter().map(|(row, facts)| (row, facts.bytes().clone())).collect()))
    }
}

impl Client {
    /// All values that so many slots hold at least.
    ///
    /// # Errors
    /// [`RequestError`]: this node can't ask.
    pub fn whole_values(&self, n: u8) -> Result<WholeValues, RequestError> {
        Ok(WholeValues(self.service.scan_of(n, &Whole { with_removed: true })?))
    }

    /// Brings a value back as it was, where there is none now or it is to be replaced. Gives whether it has; none if
    /// there was nothing. To do it again changes nothing, whatever became of it the first time. `is_trial`: only says what
    /// would become of it.
    ///
    /// # Errors
    /// [`UpdateError`].
    pub async fn restore(
        &self,
        key: &Key,
        value: Bytes,
        (replace, is_trial): (bool, bool),
        (reads, writes): (Options, Options),
    ) -> Result<Option<bool>, UpdateError> {
        let old = Msg::<Facts>::from_bytes(value).map_err(|bad| RequestError::Refused(bad.to_string()))?;
        if old.facts.is_empty() {
            return Ok(None);
        }
        let found = self.service.read(key.row()).options(reads).await?.item;
        if found.as_ref().is_some_and(|found| !found.facts.is_empty()) && !replace {
            return Ok(Some(false));
        }
        if is_trial {
            return Ok(Some(true));
        }
        let seen = found.map(|found| found.vector.to_vector()).unwrap_or_default();
        let restore = Restore { seen, facts: old.to_owned(), replace };
        // Carried out by a second replica as well, it says the same.
        let options = Options { retry_elsewhere: true, ..writes };
        match self.service.update(key.row(), restore).options(options).await {
            Ok(RestoreReply::Done) | Err(RequestError::Repeated) => Ok(Some(true)),
            Ok(RestoreReply::Stays) => Ok(Some(false)),
            Err(error) => Err(error.into()),
        }
    }

    /// As [`Client::restore`], for the backup of another cluster. If this cluster knows nothing of the key that the backup
    /// does not know, the value keeps its dots, and so does the record of a removed value. A counter then does not count
    /// twice when it meets a replica that shares its history.
    ///
    /// # Errors
    /// [`UpdateError`].
    pub async fn restore_with_history(
        &self,
        key: &Key,
        value: Bytes,
        (replace, is_trial): (bool, bool),
        (reads, writes): (Options, Options),
    ) -> Result<Option<bool>, UpdateError> {
        let backup =
            Msg::<Facts>::from_bytes(value.clone()).map_err(|bad| RequestError::Refused(bad.to_string()))?;
        let has_value = !backup.facts.is_empty();
        let held = self.service.read(key.row()).options(reads.clone()).await?.item;
        let keeps_history = held.is_none_or(|held| {
            has_value && (replace || held.facts.is_empty()) && backup.vector.descends(&held.vector)
        });
        if is_trial || !keeps_history {
            return self.restore(key, value, (replace, is_trial), (reads, writes)).await;
        }
        let merge = MergeBackup { facts: backup.to_owned(), replace };
        let options = Options { retry_elsewhere: true, ..writes };
        match self.service.update(key.row(), merge).options(options).await {
            Ok(RestoreReply::Done) | Err(RequestError::Repeated) => Ok(has_value.then_some(true)),
            Ok(RestoreReply::Stays) => Ok(has_value.then_some(false)),
            Err(error) => Err(error.into()),
        }
    }
}
