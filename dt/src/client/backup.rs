//! Backup and restore of CRDT values.

use super::{Client, UpdateError, has_resets};
use crate::{
    command::{MergeBackup, RestoreReply, Whole},
    facts::{self, Difference, Facts},
    key::Key,
};
use bytes::Bytes;
use rondel_buckets::RewindVerdict;
use rondel_core::{
    causal::{Entries as _, VersionVector},
    proto::Msg,
    request::{EncodedRows, Need, Options, RequestError, Rows, ScanPlan},
};
use std::time::Duration;

/// How long a restore waits for all replicas before it settles for a quorum.
const ALL_REPLICAS_TIMEOUT: Duration = Duration::from_secs(1);

/// A running backup scan. Each value comes with its row key.
#[derive(Debug)]
pub struct WholeValues(Rows<Facts>);

impl WholeValues {
    /// Returns the next batch of encoded values, including deleted ones, or `None` at the end. An error ends the scan
    /// and leaves it incomplete.
    ///
    /// # Errors
    /// [`RequestError`]: too few replicas of a partition are available.
    pub async fn next(&mut self) -> Option<Result<Vec<(Bytes, Bytes)>, RequestError>> {
        let page = self.0.next().await?;
        Some(page.map(|page| page.into_iter().map(|(row, facts)| (row, facts.bytes().clone())).collect()))
    }
}

impl Client {
    /// Scans all values that have at least `n` replicas.
    ///
    /// # Errors
    /// [`RequestError`]: this node can't start the scan.
    pub fn whole_values(&self, n: u8) -> Result<WholeValues, RequestError> {
        Ok(WholeValues(self.service.scan_of(n, &Whole { with_removed: true })?))
    }

    /// As [`Client::whole_values`], for the values that `plan` covers.
    ///
    /// # Errors
    /// As [`ScanPlan::start`].
    pub fn whole_values_in(&self, plan: ScanPlan) -> Result<EncodedRows, RequestError> {
        plan.start(&self.service, &Whole { with_removed: true })
    }

    /// Restores a value if the key has none, or has another and `replace` is set. Concurrent updates stay. Returns whether
    /// it was restored, or `None` if the backup holds no value. It is idempotent, even after a failed attempt. With
    /// `is_trial` it only reports the outcome.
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
        let backup = decode(value)?;
        if backup.facts.is_empty() {
            return Ok(None);
        }
        let (held, _) = self.read_for_restore(key, reads).await?;
        self.supersede(key, (&backup, held), (replace, is_trial), writes).await
    }

    /// Replaces one value of a backup with another, of which an empty one stands for an absent key. Returns `false`, and
    /// changes nothing, if the value has changed since. Only a plain counter may have later increments, which stay.
    ///
    /// All attempts must give the same `at_ms`. `undoes_ms` is that of the opposite rewind, if this one reverses it.
    ///
    /// # Errors
    /// [`UpdateError`]. Trying again is harmless.
    pub async fn rewind(
        &self,
        key: &Key,
        [from, to]: [Bytes; 2],
        (at_ms, undoes_ms): (u64, Option<u64>),
        (reads, writes): (Options, Options),
    ) -> Result<bool, UpdateError> {
        let [from, to] = [decode_or_empty(from)?, decode_or_empty(to)?];
        let (held, _) = self.read_for_restore(key, reads).await?;
        let held = held.map(|held| held.to_owned()).unwrap_or_default();

        let has_resets = has_resets(&self.service);
        match (Difference { from: &from, to: &to, at_ms, undoes_ms, has_resets }).apply(held) {
            Some(facts) => self.merge_backup(key, MergeBackup { facts, replace: true }, writes).await,
            None => Ok(false),
        }
    }

    /// Returns what [`Client::rewind`] would find, and changes nothing.
    ///
    /// # Errors
    /// As [`Client::rewind`].
    pub async fn check_rewind(
        &self,
        key: &Key,
        [from, to]: [Bytes; 2],
        reads: Options,
    ) -> Result<RewindVerdict, UpdateError> {
        let [from, to] = [decode_or_empty(from)?, decode_or_empty(to)?];
        let (held, _) = self.read_for_restore(key, reads).await?;
        let held = held.map(|held| held.to_owned()).unwrap_or_default();

        let has_resets = has_resets(&self.service);
        Ok(Difference { from: &from, to: &to, at_ms: 0, undoes_ms: None, has_resets }.verdict(&held))
    }

    /// Reads a key from all its owners, or else from a majority of them. Also returns whether all have answered. Fallbacks
    /// don't count: a counter that they lack would be restored on top of itself.
    async fn read_for_restore(
        &self,
        key: &Key,
        reads: Options,
    ) -> Result<(Option<Msg<Facts>>, bool), RequestError> {
        let of_all = Options { need: Need::All, owners: Need::All, deadline: ALL_REPLICAS_TIMEOUT, ..reads };
        if let Ok(found) = self.service.read(self.row(key)).options(of_all).await {
            return Ok((found.item, true));
        }
        let of_majority = Options { need: Need::Quorum, owners: Need::Quorum, ..reads };
        Ok((self.service.read(self.row(key)).options(of_majority).await?.item, false))
    }

    /// Returns whether the coordinator has merged the value. A retry on another replica is safe, as any merge is.
    async fn merge_backup(
        &self,
        key: &Key,
        merge: MergeBackup,
        writes: Options,
    ) -> Result<bool, UpdateError> {
        let options = Options { retry_elsewhere: true, ..writes };
        match self.service.update(self.row(key), merge).options(options).restoring().await {
            Ok(RestoreReply::Done) | Err(RequestError::Repeated) => Ok(true),
            Ok(RestoreReply::Stays) => Ok(false),
            Err(error) => Err(error.into()),
        }
    }

    /// Restores a value under a new dot, by its difference from what a quorum holds.
    async fn supersede(
        &self,
        key: &Key,
        (backup, held): (&Msg<Facts>, Option<Msg<Facts>>),
        (replace, is_trial): (bool, bool),
        writes: Options,
    ) -> Result<Option<bool>, UpdateError> {
        if backup.facts.is_empty() {
            return Ok(None);
        }
        let from = held.map(|held| held.to_owned()).unwrap_or_default();
        let to = backup.to_owned();
        if !from.facts.is_empty() && (!replace || from.content() == to.content()) {
            return Ok(Some(false));
        }
        if is_trial {
            return Ok(Some(true));
        }

        let at_ms = self.cluster.env().unix_ms();
        let has_resets = has_resets(&self.service);
        let difference = Difference { from: &from, to: &to, at_ms, undoes_ms: None, has_resets };
        match difference.apply(from.clone()) {
            Some(facts) => self.merge_backup(key, MergeBackup { facts, replace }, writes).await.map(Some),
            None => Ok(Some(false)),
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
        let backup = decode(value)?;
        let has_value = !backup.facts.is_empty();

        // A removal on any replica would cover the backup's dots, even if a quorum has collected it.
        let (held, is_of_all) = self.read_for_restore(key, reads).await?;
        let may_miss_removal = !is_of_all && self.cluster.collected_until_ms() > 0;

        let is_kept =
            |held: &Msg<Facts>| !replace || held.to_owned().content() == backup.to_owned().content();
        let stays = held.as_ref().is_some_and(|held| !held.facts.is_empty() && is_kept(held));
        let keeps_history = held.as_ref().is_none_or(|held| {
            // An earlier attempt may have reached only some replicas, so the backup's own value is written again.
            let is_repeated = backup.vector.to_vector() == held.vector.to_vector()
                && backup.facts.len() == held.facts.len();
            let is_newer = has_value && !stays && backup.vector.descends(&held.vector);
            // A merge would drop the facts that this cluster has removed, so those need new dots.
            (is_repeated || is_newer) && facts::merge_yields_incoming(held, &backup)
        });
        if is_trial || !keeps_history || (may_miss_removal && has_value) {
            return self.supersede(key, (&backup, held), (replace, is_trial), writes).await;
        }
        let is_merged =
            self.merge_backup(key, MergeBackup { facts: backup.to_owned(), replace }, writes).await?;
        Ok(has_value.then_some(is_merged && !stays))
    }

    /// The fast path of [`Client::restore_with_history`]: merges in batches those values whose keys the cluster has never
    /// known. Each comes with its row and its number of replicas. Returns whether each was a value rather than the record
    /// of a removed one, or `None` if it must be restored by itself.
    pub async fn restore_absent(&self, rows: &[(Bytes, u8, Bytes)]) -> Vec<Option<bool>> {
        let loadable = |(index, (row, n, value)): (usize, &(Bytes, u8, Bytes))| {
            Some((index, (self.buckets.place_bytes(row), *n, decode(value.clone()).ok()?)))
        };
        let (indexes, items): (Vec<_>, Vec<_>) = rows.iter().enumerate().filter_map(loadable).unzip();
        let (loaded, mut restored) = (self.service.load_absent(&items).await, vec![None; rows.len()]);
        for ((index, (_, _, value)), is_loaded) in indexes.into_iter().zip(&items).zip(loaded) {
            restored[index] = is_loaded.then_some(!value.facts.is_empty());
        }
        restored
    }

    /// Returns the version vector of a key, whether or not its value was removed; `None` if the cluster has no such row.
    ///
    /// # Errors
    /// [`RequestError`]: no quorum has answered.
    pub async fn version_vector(
        &self,
        key: &Key,
        reads: Options,
    ) -> Result<Option<VersionVector>, RequestError> {
        Ok(self.service.read(self.row(key)).options(reads).await?.item.map(|held| held.vector.to_vector()))
    }

    /// The actor of restores, which unrelated clusters share. Only the counter of its dot tells one restore from another.
    pub const RESTORER: rondel_core::causal::Actor = facts::RESTORER;

    /// Returns the version vector of an encoded value if a restore has written it under a new dot. Such a value may share
    /// no history with the original.
    #[must_use]
    pub fn rewritten_by_restore(value: &Bytes) -> Option<VersionVector> {
        let vector = decode(value.clone()).ok()?.vector.to_vector();
        // Only the actors of restores have the birth 0.
        let is_rewritten = vector.iter().any(|(actor, _)| actor.birth == 0);
        is_rewritten.then_some(vector)
    }
}

fn decode_or_empty(value: Bytes) -> Result<Facts, RequestError> {
    if value.is_empty() { Ok(Facts::default()) } else { Ok(decode(value)?.to_owned()) }
}

fn decode(value: Bytes) -> Result<Msg<Facts>, RequestError> {
    Msg::from_bytes(value).map_err(|bad| RequestError::Refused(bad.to_string()))
}
