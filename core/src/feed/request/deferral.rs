//! Deferred changes: the coordinator's requests that put a change back, requeue a key or list the failing keys, and the
//! members' side of them.
//!
//! A deferral is part of a mark, and belongs to its version, so a write removes it. Deferrals are numbered, and a
//! replica keeps the highest. A replica that misses one lists the key too early, and the next poll passes it on.
//!
//! Requeuing a key writes a mark that overrides witnesses, since the consumer may have acknowledged that version. If a
//! feed delivers expiries, acknowledging a value defers its mark until the value expires.

use super::{
    Coordinator, FeedError, Receipt, Wanted,
    message::{DeferralAction, DeferralRequest, FailingMark, KeyDeferral},
    owner::{Owner, store_failed},
    resolve::{ABSENT_VERSION, no_majority},
};
use crate::{
    dispatch::Shared,
    handler::backoff,
    reply::{Failure, FailureCode, Outcome},
    store::RowKey,
    vnode::{
        fence::Fence,
        lane::job::Op,
        marks::{Mark, MarkDeferral, Place},
    },
};
use bytes::Bytes;
use futures_util::future::try_join_all;
use rondel_proto::{Msg, Wire as _, boxed, id::NodeId};
use std::{collections::BTreeMap, time::Duration};

/// The longest delay of a deferral.
pub const DEFERRAL_MAX: Duration = Duration::from_hours(7 * 24);
/// The most keys in a list of failing keys.
pub const FAILING_KEYS_MAX: usize = 1_000;
/// The longest delay of a deferral that names none.
const BACKOFF_MAX: Duration = Duration::from_mins(10);
/// A mark keeps this much of its error.
const ERROR_BYTES_MAX: usize = 500;
/// A member looks at this many pages of marks for failing keys, and lists keys of at most this size in total.
const SEARCHED_PAGES_MAX: usize = 1_024;
const FAILING_BYTES_MAX: usize = 1 << 20;

/// Puts a change back after a failed attempt: see [`Feed::defer`](crate::feed::Feed::defer).
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Deferral {
    /// The change's receipt.
    pub receipt: Receipt,
    /// How long the change waits: at most [`DEFERRAL_MAX`]. By default that doubles from a second to ten minutes.
    pub delay: Option<Duration>,
    /// Why the attempt has failed. The cluster keeps the first 500 bytes.
    pub error: String,
}

impl Deferral {
    /// Returns a deferral with the default delay and no error.
    #[must_use]
    pub fn new(receipt: Receipt) -> Self {
        Self { receipt, delay: None, error: String::new() }
    }
}

/// A key whose pending change has been deferred.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct FailingKey {
    /// The key within its service.
    pub key: Bytes,
    /// The number of failed attempts at its current state.
    pub attempts: u32,
    /// The error of the last attempt, which may be empty.
    pub error: String,
    /// The time until the next attempt.
    pub due_in: Duration,
}

impl KeyDeferral {
    /// Returns the deferral that acknowledges a value whose expiry is yet to be delivered.
    pub(super) fn until_expiry(receipt: &Receipt) -> Option<Self> {
        let due_ms = Some(receipt.extension.expiry_ms).filter(|due_ms| *due_ms > 0)?;
        let deferral = MarkDeferral { due_ms, awaits_expiry: true, ..next_round(receipt) };
        Some(Self { key: receipt.key.to_vec(), version: receipt.version, deferral, error: String::new() })
    }

    pub(super) fn without_error(item: &RowKey, version: u64, deferral: MarkDeferral) -> Self {
        let deferral = MarkDeferral { has_error: false, ..deferral };
        Self { key: item.key.to_vec(), version, deferral, error: String::new() }
    }
}

fn next_round(receipt: &Receipt) -> MarkDeferral {
    MarkDeferral { round: receipt.extension.round.saturating_add(1), ..MarkDeferral::default() }
}

impl Coordinator<'_> {
    #[boxed]
    pub(crate) async fn defer(&self, deferrals: &[Deferral]) -> Result<(), FeedError> {
        self.check_receipts(deferrals.iter().map(|deferral| &deferral.receipt))?;
        let env = &self.shared.env;

        let mut marks = Vec::new();
        for Deferral { receipt, delay, error } in deferrals.iter().filter(|it| self.is_valid(&it.receipt)) {
            self.item(receipt.key.clone())?;
            let attempts = receipt.attempts().saturating_add(1);
            let delay = delay.unwrap_or_else(|| backoff(env, attempts, BACKOFF_MAX));
            if delay > DEFERRAL_MAX {
                return Err(FeedError::Invalid("a change can be deferred by at most 7 days".into()));
            }

            let due_ms = u64::try_from((env.unix_time() + delay).as_millis()).unwrap_or(u64::MAX);
            let deferral =
                MarkDeferral { attempts, due_ms, has_error: !error.is_empty(), ..next_round(receipt) };
            let error = error[..error.floor_char_boundary(ERROR_BYTES_MAX)].to_owned();
            marks.push(KeyDeferral { key: receipt.key.to_vec(), version: receipt.version, deferral, error });
        }

        self.shared.metrics.feeds.deferrals.increment(marks.len() as u64);
        match self.defer_marks(marks).await {
            true => Ok(()),
            false => Err(FeedError::Unavailable("no owner of a deferred key has responded".into())),
        }
    }

    /// Defers these marks on the live owners of their keys. Returns whether each key has reached one.
    #[boxed]
    pub(super) async fn defer_marks(&self, marks: Vec<KeyDeferral>) -> bool {
        let mut batches = BTreeMap::<NodeId, Vec<KeyDeferral>>::new();
        let mut owners_by_key = Vec::new();
        for mark in marks {
            let owners =
                self.item(mark.key.clone().into()).map(|item| self.owners(&item)).unwrap_or_default();
            owners.iter().for_each(|(node, _)| batches.entry(*node).or_default().push(mark.clone()));
            owners_by_key.push(owners);
        }

        let requests =
            batches.into_iter().map(|(node, batch)| (node, DeferralAction::Defer(batch))).collect();
        let deferred = self.gather::<()>(requests).await;
        owners_by_key.iter().all(|owners| owners.iter().any(|(node, _)| deferred.contains_key(node)))
    }

    /// Makes a key's current state due, and returns whether the key has a row.
    #[boxed]
    pub(crate) async fn requeue(&self, key: &[u8]) -> Result<bool, FeedError> {
        let current = self.read_key(key, Wanted::Current).await?.ok_or_else(no_majority)?;
        if current.version == ABSENT_VERSION {
            return Ok(false);
        }

        let deferral = MarkDeferral { is_requeued: true, ..next_round(&current.receipt) };
        let owners = self.owners(&self.item(current.key)?);
        let requeue = |(node, _): &(NodeId, u16)| (*node, DeferralAction::Requeue(key.to_vec(), deferral));
        let requeued = self.gather::<()>(owners.iter().map(requeue).collect()).await;

        // Every read that meets one of these marks ignores the witnesses.
        if requeued.len() == owners.len() { Ok(true) } else { Err(no_majority()) }
    }

    /// Returns the first failing keys in ring order.
    #[boxed]
    pub(crate) async fn failing_keys(&self) -> Vec<FailingKey> {
        let requests = self.live_owners().map(|node| (node, DeferralAction::ListFailing)).collect();
        let mut marks: Vec<_> =
            self.gather::<Vec<FailingMark>>(requests).await.into_values().flatten().collect();

        // The replica with the latest deferral comes first, and is kept.
        let recency = |mark: &FailingMark| (mark.deferral.round, mark.deferral.has_error);
        marks.sort_by(|one, other| one.place.cmp(&other.place).then(recency(other).cmp(&recency(one))));
        marks.dedup_by(|later, first| later.place == first.place);

        let now_ms = self.shared.env.unix_ms();
        let describe = |FailingMark { place, deferral, error }| {
            let due_in = Duration::from_millis(deferral.due_ms.saturating_sub(now_ms));
            Some(FailingKey {
                key: Place::from_bytes(place)?.key(),
                attempts: deferral.attempts,
                error,
                due_in,
            })
        };
        marks.into_iter().filter_map(describe).take(FAILING_KEYS_MAX).collect()
    }
}

pub(crate) async fn serve(shared: &Shared, service: usize, body: Bytes) -> Outcome {
    let request = Msg::<DeferralRequest>::from_bytes(body);
    let request = request.map_err(|bad| Failure::because(FailureCode::BadRequest, bad))?;
    let DeferralRequest { feed, action } = request.to_owned();
    let owner = Owner::for_request(shared, service, feed)?;

    match action {
        DeferralAction::Defer(marks) => owner.defer(marks).await?,
        DeferralAction::Requeue(key, deferral) => {
            let item = owner.item(key);
            let mark = owner.feed.key(&Place::of(&item));
            owner.submit(item, Op::Mark { mark, deferral: Some(deferral) }, Fence::default()).await?;
        }
        DeferralAction::ListFailing => return Ok(owner.list_failing().await?.encode()),
    }
    Ok(().encode())
}

impl Owner<'_> {
    /// Reads the deferrals and errors of the marks at these places, unless they are gone.
    pub(super) async fn read_failing(&self, places: &[Place]) -> Result<Vec<FailingMark>, Failure> {
        let keys = places.iter().map(|place| self.feed.key(place)).collect();
        let rows = self.shared.durable.read(keys).await.map_err(store_failed)?;

        let decode = |(place, row): (&Place, Option<Bytes>)| {
            let row = row?;
            let (mark, error) = Mark::decode_with_error(&row);
            let deferral = mark.deferral.filter(|deferral| deferral.attempts > 0)?;
            let error = String::from_utf8_lossy(error).into_owned();
            Some(FailingMark { place: place.as_bytes().to_vec(), deferral, error })
        };
        Ok(places.iter().zip(rows).filter_map(decode).collect())
    }

    async fn defer(&self, marks: Vec<KeyDeferral>) -> Result<(), Failure> {
        if marks.iter().any(|mark| mark.deferral.awaits_expiry) {
            self.feed.note_acknowledgement();
        }

        let submit = |KeyDeferral { key, version, deferral, error }| {
            let place = Place::of(&self.item(key));
            let op = Op::DeferMark { item: place.position(), version, deferral, error };
            self.submit(self.feed.key(&place), op, Fence::default())
        };
        try_join_all(marks.into_iter().map(submit)).await.map(drop)
    }

    async fn list_failing(&self) -> Result<Vec<FailingMark>, Failure> {
        let mut places = Vec::new();
        let mut bytes = 0;
        let mut next = Some(Place::START);
        for _ in 0..SEARCHED_PAGES_MAX {
            let has_room = places.len() < FAILING_KEYS_MAX && bytes < FAILING_BYTES_MAX;
            let Some(after) = next.filter(|_| has_room) else { break };
            let page = self.feed.page(&after).await.map_err(store_failed)?;
            next = page.next;

            for (place, mark) in page.marks {
                let is_owned = self.topology.is_mine(self.topology.partition(place.position()), mark.n);
                if is_owned && mark.deferral.is_some_and(|deferral| deferral.attempts > 0) {
                    bytes += place.as_bytes().len();
                    places.push(place);
                }
            }
        }
        self.read_failing(&places).await
    }
}
