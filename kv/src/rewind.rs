//! Rewinds an object: replaces the values that one backup has with those of another, unless they have changed since.

use crate::{
    client::Client,
    content::Content,
    error::PutError,
    get::GetOptions,
    losers::without_losers,
    object::{ArchivedSibling, Object, Sibling, latest, nameless},
    restore::{Restore, bucket_of, superseding},
    view::ObjectView,
};
use bytes::Bytes;
use rondel_buckets::{RewindVerdict, SiblingRules, Writes};
use rondel_core::{
    causal::{Dot, Entries as _, Hlc},
    proto::{
        Msg, Wire as _,
        id::{Actor, Incarnation},
    },
    request::{Need, Options, RequestError},
};
use std::collections::BTreeSet;

/// The change of one key from its item in one backup to that in another. An empty item stands for an absent key.
#[derive(Debug, Clone)]
#[expect(clippy::exhaustive_structs, reason = "a caller must decide on each field")]
pub struct KeyRewind {
    /// The item that the key must still have.
    pub from: Bytes,
    /// The item whose content it gets.
    pub to: Bytes,
    /// The time of the plan, in Unix milliseconds. Dots and timestamps follow from it, so that all attempts write the same.
    pub at_ms: u64,
    /// The time of the rewind that this one reverses.
    pub undoes_ms: Option<u64>,
    /// No earlier attempt was sent. If the key has the content of `to`, a client has written that, and an undo must spare it.
    pub is_first: bool,
}

impl Object {
    /// Returns the values that readers see at `now_ms` in an item of a backup, newest first, and the time of its last write.
    /// Returns `None` if the item is malformed.
    #[must_use]
    pub fn values_in_backup(item: &Bytes, now_ms: u64) -> Option<(Vec<Content>, u64)> {
        let object = Msg::<Self>::from_bytes(item.clone()).ok()?;
        let values =
            ObjectView::of(&object).siblings(now_ms, true).into_iter().filter(|value| !value.is_deleted());
        Some((values.map(|value| value.content).collect(), latest(&object).0 >> 16))
    }

    /// Returns for each sibling in an item of a backup the time of its write, or `None` if a restore or rewind has written it.
    #[doc(hidden)]
    #[must_use]
    pub fn sibling_times_in_backup(item: &Bytes) -> Vec<Option<u64>> {
        let Ok(object) = Msg::<Self>::from_bytes(item.clone()) else { return Vec::new() };
        let time = |sibling: &ArchivedSibling| {
            (Dot::from(&sibling.dot).actor.birth != 0).then(|| Hlc::from(&sibling.hlc).0 >> 16)
        };
        object.siblings.iter().map(time).collect()
    }

    /// Returns an item of a backup without the values that its bucket hides from readers, or `None` if it stays as it is.
    #[doc(hidden)]
    #[must_use]
    pub fn without_hidden_values(row: &[u8], item: &Bytes, rules: &SiblingRules) -> Option<Bytes> {
        let object = Msg::<Self>::from_bytes(item.clone()).ok().filter(|object| object.siblings.len() > 1)?;
        let (bucket, _) = bucket_of(row).ok()?;
        (!rules.keeps_siblings(&bucket)).then(|| Msg::new(&without_losers(&object, false)).bytes().clone())
    }
}

impl Client {
    /// Rewinds an object, and returns whether this attempt or an earlier one did. If not, a client has written it since. Commit
    /// hooks do not run.
    ///
    /// # Errors
    /// [`PutError`]. Trying again is harmless.
    pub async fn rewind(&self, row: &[u8], rewind: &KeyRewind) -> Result<bool, PutError> {
        let ObjectStep { verdict, held, mut target, is_void } = self.read_step(row, rewind).await?;
        if verdict != RewindVerdict::Due {
            return Ok(verdict == RewindVerdict::Reached && (!rewind.is_first || is_void));
        }

        let (bucket, key) = bucket_of(row)?;
        let props = self.buckets.props(&bucket)?;
        if target.is_empty() {
            let dot = Dot { actor: Actor { incarnation: Incarnation(0), birth: 0 }, counter: rewind.at_ms };
            target.push(Sibling::new(
                dot,
                nameless(self.service.new_request_id()),
                Hlc(0),
                Content::tombstone(),
            ));
        }
        // The coordinator refuses if it has a value that this read has not seen. One that it lacks too becomes a sibling.
        let restore = Restore { object: superseding(held.as_ref(), target, rewind.at_ms), replace: false };
        let options =
            Options { retry_elsewhere: true, owners: Need::Quorum, ..Writes::default().of_core(&props)? };
        match self.service.update(self.buckets.row(&bucket, key)?, restore).options(options).restoring().await
        {
            Err(RequestError::Repeated) => Ok(true),
            written => Ok(written?),
        }
    }

    /// Returns what [`Client::rewind`] would find, and changes nothing.
    ///
    /// # Errors
    /// As [`Client::rewind`].
    pub async fn check_rewind(&self, row: &[u8], rewind: &KeyRewind) -> Result<RewindVerdict, PutError> {
        Ok(self.read_step(row, rewind).await?.verdict)
    }

    async fn read_step(&self, row: &[u8], rewind: &KeyRewind) -> Result<ObjectStep, PutError> {
        let (bucket, key) = bucket_of(row)?;
        let props = self.buckets.props(&bucket)?;
        let from = decode(&rewind.from)?;
        let to = decode(&rewind.to)?;

        // A fallback can't know of a client's later write, and a write that only fallbacks have is not in effect.
        let owners = Some(Need::Quorum);
        let of_majority = GetOptions { r: owners, pr: owners, ..GetOptions::default() };
        let (read, _) = self.read_all_or(&bucket, key, &of_majority).await?;
        let held = read.object().cloned();

        let [present, planned, target] = [&held, &from, &to]
            .map(|object| object.as_ref().map(|it| self.values_of(it, Some(&props))).unwrap_or_default());
        // Only the actors of restores and rewinds have the birth 0.
        let is_later_write =
            |dot: Dot| dot.actor.birth != 0 && !from.as_ref().is_some_and(|from| from.vector.covers(dot));
        let mut dots = held.iter().flat_map(|held| held.siblings.iter()).map(|sibling| (&sibling.dot).into());

        let verdict = if have_same_content(&present, &target) {
            RewindVerdict::Reached
        } else if have_same_content(&present, &planned) && !dots.any(is_later_write) {
            RewindVerdict::Due
        } else {
            RewindVerdict::Changed
        };
        Ok(ObjectStep { verdict, is_void: have_same_content(&planned, &target), held, target })
    }
}

/// What the owners hold of an object, compared with a step.
struct ObjectStep {
    verdict: RewindVerdict,
    held: Option<Msg<Object>>,
    target: Vec<Sibling>,
    /// Whether the step changes nothing, because the values that differ have expired.
    is_void: bool,
}

fn decode(item: &Bytes) -> Result<Option<Msg<Object>>, RequestError> {
    let object = (!item.is_empty()).then(|| Msg::from_bytes(item.clone())).transpose();
    object.map_err(|bad| RequestError::Refused(bad.to_string()))
}

pub(crate) fn have_same_content(one: &[Sibling], other: &[Sibling]) -> bool {
    let contents =
        |values: &[Sibling]| values.iter().map(|value| value.content.encode()).collect::<BTreeSet<_>>();
    contents(one) == contents(other)
}
