//! A poll: passes around the ring until it finds changes, and waits for new marks between passes.

use super::{
    CHANGES_MAX, Coordinator, Cursor, FeedError, PAGE_BYTES_MAX, Page, Poll, RawChange, WAIT_MAX, Wanted,
    coordinator::check_id,
    message::Listing,
    resolve::{Resolution, no_majority},
};
use crate::{
    caspaxos::Quorums, consensus::FeedRecord, dispatch::Shared, request::N_DEFAULT, topology::Topology,
    vnode::marks::Place,
};
use bytes::Bytes;
use rondel_proto::{boxed, id::NodeId};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

/// A poll may clear acknowledged marks for this long, even if it was asked to wait less.
const WORK_MIN: Duration = Duration::from_secs(2);
/// The pause after a notice, in which the write reaches its other replicas and further writes join the page.
const LINGER: Duration = Duration::from_millis(5);

/// The keys that a poll may return.
pub(crate) struct Selection<'a> {
    /// Sorted, inclusive ranges of positions.
    pub(crate) ranges: Vec<(u64, u64)>,
    /// Whether a key must stay pending without being read.
    pub(crate) is_deferred: &'a (dyn Fn(&[u8]) -> bool + Sync),
}

/// Returns the first and last position of part `index` of `count` equal parts of the ring.
pub(crate) fn shard_range(index: u32, count: u32) -> (u64, u64) {
    let start = |index: u32| (u128::from(index) << u64::BITS) / u128::from(count);
    let position = |wide: u128| u64::try_from(wide).unwrap_or(u64::MAX);
    (position(start(index)), position(start(index + 1) - 1))
}

/// Validates a consumer's poll, acknowledges its receipts, and reads a page.
pub(crate) async fn next(shared: &Arc<Shared>, feed: &FeedRecord, poll: &Poll) -> Result<Page, FeedError> {
    let (index, count) = poll.shard;
    if index >= count {
        return Err(FeedError::Invalid(format!(
            "there is no shard {index} of {count}: shards are numbered from 0"
        )));
    }
    if poll.limit > CHANGES_MAX {
        return Err(FeedError::Invalid(format!("the limit is at most {CHANGES_MAX} changes")));
    }
    if poll.wait > WAIT_MAX {
        return Err(FeedError::Invalid(format!("a poll waits at most {WAIT_MAX:?}")));
    }

    let coordinator = Coordinator::new(shared, feed)?;
    let cursor = poll.cursor.clone().unwrap_or(Cursor { feed: feed.id, after: Place::START });
    check_id(feed, cursor.feed)?;

    match coordinator.acknowledge(&poll.receipts).await {
        Ok(()) if poll.limit == 0 => return Ok(Page { changes: Vec::new(), cursor, is_caught_up: false }),
        // A receipt that has reached no owner must not hold up the other keys. Its change comes again.
        Err(FeedError::Unavailable(_)) if poll.limit > 0 => {}
        acknowledged => acknowledged?,
    }

    let selection = Selection { ranges: vec![shard_range(index, count)], is_deferred: &|_| false };
    read(shared, feed, poll, &selection).await
}

/// Reads a page of the selected keys, from the poll's cursor.
#[boxed]
pub(crate) async fn read(
    shared: &Arc<Shared>,
    feed: &FeedRecord,
    poll: &Poll,
    selection: &Selection<'_>,
) -> Result<Page, FeedError> {
    let env = &shared.env;
    let wait_until = env.now() + poll.wait;
    let work_until = env.now() + poll.wait.max(WORK_MIN);
    let page = |changes, after: Option<Place>, is_caught_up| {
        let cursor = Cursor { feed: feed.id, after: after.unwrap_or(Place::START) };
        Ok(Page { changes, cursor, is_caught_up })
    };
    if selection.ranges.is_empty() {
        env.sleep_until(wait_until).await;
        return page(Vec::new(), None, true);
    }

    let mut pass = Pass::after(poll.cursor.as_ref().map_or(Place::START, |cursor| cursor.after.clone()));
    loop {
        let coordinator = Coordinator::new(shared, feed)?;
        let changes = pass.advance(&coordinator, poll, selection).await;
        let is_complete = pass.is_whole && pass.next.is_none();
        if !changes.is_empty() || (!is_complete && env.now() >= work_until) {
            shared.metrics.feeds.changes.increment(changes.len() as u64);
            return page(changes, pass.next, false);
        }

        if is_complete {
            if env.now() >= wait_until {
                let is_caught_up = !pass.has_pending && pass.covers(&coordinator.topology, poll, selection);
                return if pass.has_unavailable {
                    Err(no_majority())
                } else {
                    page(changes, None, is_caught_up)
                };
            }
            coordinator.await_notice(&pass.sequences, wait_until).await;
            env.sleep(LINGER).await;
        }
        if pass.next.is_none() {
            pass = Pass::after(Place::START);
        }
    }
}

/// Reads the pending changes of those `keys` whose positions are in `ranges`, without waiting. It may return only some of
/// them: if they exceed the poll's bytes, or if their owners are slow.
#[boxed]
pub(crate) async fn read_keys(
    shared: &Arc<Shared>,
    feed: &FeedRecord,
    poll: &Poll,
    keys: &[Bytes],
    ranges: &[(u64, u64)],
) -> Result<Vec<RawChange>, FeedError> {
    let position = Coordinator::new(shared, feed)?.of().position;
    let positions = || keys.iter().map(|key| position(key).0);
    let first = positions().min().unwrap_or(u64::MAX);
    let last = positions().max().unwrap_or(0);
    let ranges = ranges.iter().map(|range| (range.0.max(first), range.1.min(last)));
    let ranges: Vec<_> = ranges.filter(|range| range.0 <= range.1).collect();

    let mut poll = Poll { cursor: None, limit: CHANGES_MAX, wait: Duration::ZERO, ..poll.clone() };
    let mut missing: BTreeSet<Bytes> = keys.iter().cloned().collect();
    let mut changes = Vec::new();
    while !missing.is_empty() && poll.bytes_max > 0 {
        let selection = Selection { ranges: ranges.clone(), is_deferred: &|key| !missing.contains(key) };
        let page = read(shared, feed, &poll, &selection).await?;
        if page.changes.is_empty() {
            break;
        }

        for change in page.changes {
            poll.bytes_max = poll.bytes_max.saturating_sub(change.bytes());
            missing.remove(&change.key);
            changes.push(change);
        }
    }
    Ok(changes)
}

/// A walk over the marks, up to the end of the ring.
#[derive(Default)]
struct Pass {
    /// The place after which the pass continues, or `None` at its end.
    next: Option<Place>,
    /// The pass began at the start of the ring.
    is_whole: bool,
    /// Each member's sequence number at its first listing.
    sequences: BTreeMap<NodeId, u64>,
    /// The members that were ready in every listing. `None` before the first.
    ready: Option<BTreeSet<NodeId>>,
    /// A key was left for a later pass.
    has_pending: bool,
    /// A key had no majority.
    has_unavailable: bool,
}

impl Pass {
    fn after(place: Place) -> Self {
        Self { is_whole: place == Place::START, next: Some(place), ..Self::default() }
    }

    /// Lists and resolves the next marks, and returns their changes.
    async fn advance(
        &mut self,
        coordinator: &Coordinator<'_>,
        poll: &Poll,
        selection: &Selection<'_>,
    ) -> Vec<RawChange> {
        let Some(after) = &self.next else { return Vec::new() };
        let limit = poll.limit.clamp(1, CHANGES_MAX);
        let bytes_max = poll.bytes_max.min(PAGE_BYTES_MAX);

        // A pass that has found nothing so far is probably among acknowledged marks, and takes larger steps.
        let step = if self.ready.is_some() { CHANGES_MAX } else { limit };
        let listed = self.merge(coordinator.list(after, &selection.ranges, step).await);
        let (deferred, listed): (Vec<_>, Vec<_>) =
            listed.into_iter().partition(|(place, _)| (selection.is_deferred)(&place.key()));
        self.has_pending |= !deferred.is_empty();
        let listed = self.truncate(listed, |bytes| *bytes, step, bytes_max);

        let row = |(place, _): &(Place, usize)| {
            coordinator.shared.master.row(coordinator.service, place.position(), place.key())
        };
        let items: Vec<_> = listed.iter().map(row).collect();
        let resolutions = coordinator.resolve(&items, poll, Wanted::Due).await;

        let mut changes = Vec::new();
        for ((place, _), resolution) in listed.into_iter().zip(resolutions) {
            match resolution {
                Resolution::Changed(change) => changes.push((place, change)),
                Resolution::Withheld => {}
                Resolution::Postponed => self.has_pending = true,
                Resolution::Unavailable => self.has_unavailable = true,
            }
        }
        self.truncate(changes, RawChange::bytes, limit, bytes_max)
            .into_iter()
            .map(|(_, change)| change)
            .collect()
    }

    /// Advances to the place up to which all listings are complete, and returns the keys before it with their sizes.
    fn merge(&mut self, listings: BTreeMap<NodeId, Listing>) -> BTreeMap<Place, usize> {
        let ready = self.ready.get_or_insert_with(|| listings.keys().copied().collect());
        ready.retain(|node| listings.get(node).is_some_and(|listing| listing.is_ready));
        self.next = listings.values().filter_map(|listing| Place::from_bytes(listing.until.clone()?)).min();

        let mut listed = BTreeMap::<Place, usize>::new();
        for (node, listing) in listings {
            self.sequences.entry(node).or_insert(listing.sequence);
            for (place, item_bytes) in listing.marks {
                let bytes = place.len() + item_bytes as usize;
                let is_reached = |place: &Place| self.next.as_ref().is_none_or(|next| place <= next);
                if let Some(place) = Place::from_bytes(place).filter(is_reached) {
                    listed.entry(place).and_modify(|largest| *largest = bytes.max(*largest)).or_insert(bytes);
                }
            }
        }
        listed
    }

    /// Keeps the first entries that fit the limits, and at least one. The pass continues after the last of them.
    fn truncate<T>(
        &mut self,
        mut entries: Vec<(Place, T)>,
        size: fn(&T) -> usize,
        count_max: usize,
        bytes_max: usize,
    ) -> Vec<(Place, T)> {
        let mut bytes = 0;
        let fits = |(_, entry): &&(Place, T)| {
            bytes += size(entry);
            bytes <= bytes_max
        };
        let count = entries.iter().take(count_max).take_while(fits).count().max(1);

        if count < entries.len() {
            entries.truncate(count);
            self.next = entries.last().map(|(place, _)| place.clone());
        }
        entries
    }

    /// Whether a majority of the owners of every selected partition has listed all its marks.
    fn covers(&self, topology: &Topology, poll: &Poll, selection: &Selection<'_>) -> bool {
        let is_ready = |node| self.ready.as_ref().is_some_and(|ready| ready.contains(&node));
        let n_vals = poll.n_vals.clone().unwrap_or(N_DEFAULT..=N_DEFAULT);

        topology.placement().iter().all(|(partition, slots)| {
            let overlaps =
                |(first, last): &(u64, u64)| *first <= partition.last().0 && partition.first().0 <= *last;
            let has_majority = |n: u8| Quorums::new(slots, n.min(topology.replicas())).can_accept(is_ready);
            n_vals.clone().all(has_majority) || !selection.ranges.iter().any(overlaps)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::shard_range;

    #[test]
    fn shards_divide_the_ring_without_gaps_or_overlap() {
        for count in [1, 3, 16, 1_000] {
            let ranges: Vec<_> = (0..count).map(|index| shard_range(index, count)).collect();
            assert_eq!((ranges[0].0, ranges[ranges.len() - 1].1), (0, u64::MAX));
            assert!(ranges.windows(2).all(|pair| pair[0].1 + 1 == pair[1].0));
        }
        assert_eq!(shard_range(u32::MAX - 1, u32::MAX).1, u64::MAX);
    }
}
