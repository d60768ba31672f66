//! Fetches the rows of differing leaves from a remote node, page by page.
//!
//! A large row may be on its way for so long that its key is deleted and its tombstone collected meanwhile. So after a
//! late reply, the receiver asks whether the sender still has rows with these digests, and skips the others.

use super::{BROUGHT_WITHIN, Brought, LinkSink};
use crate::{
    anti_entropy::compare::digest_of,
    client::{DEADLINE_OF_PROBE, DEADLINE_OF_ROWS, unexpected_reply},
    differences::Sums,
    dispatch::Shared,
    handoff::turn,
    message::{
        CellRange, LinkAgreed, LinkAnswer, LinkConfirm, LinkEndpoint, LinkFetch, LinkFetched, LinkQuestion,
        LinkRow, LinkRows, RowDigest,
    },
    reply::{Failure, FailureCode},
    source::{BYTES_MAX, LargeRows, ROWS_MAX, layout_of},
    store::{RangeQuery, cell_of, range_of_cell},
    topology::Topology,
    vnode::service::items_table,
};
use bytes::Bytes;
use rondel_proto::id::Position;
use rustc_hash::FxHashSet;
use std::time::Duration;

/// A reply that takes longer shrinks the window, and its rows must be confirmed.
pub(super) const LATE_AFTER: Duration = Duration::from_secs(120);
/// Maximum size of the rows' keys and digests in a confirmation. A request from a non-member is limited to 64 KiB.
const CONFIRMED_BYTES_MAX: usize = 60 << 10;
const DIGEST_BYTES: usize = 32;
/// How long this node waits for its store to admit background writes.
const ROOM_WITHIN: Duration = Duration::from_secs(10);
const NO_ROOM: &str = "this node's disk is full, or can't keep up with what is written";

/// A range of positions to fetch from one remote node.
#[derive(Clone, Copy)]
pub(super) struct RowRange<'a> {
    pub(super) door: &'a LinkEndpoint,
    pub(super) service: usize,
    pub(super) first: Position,
    pub(super) last: Position,
    pub(super) large_rows: LargeRows,
}

impl LinkSink {
    /// Fetches the missing rows of a range of leaves. Those of the `differing` leaves that have a large row are only queued.
    pub(super) async fn fetch_leaves(
        &self,
        topology: &Topology,
        door: &LinkEndpoint,
        service: usize,
        range: CellRange,
        differing: &[(CellRange, Sums)],
    ) -> Result<Brought, Failure> {
        let (first, last) = range.positions();
        let mut brought = Brought::default();
        let mut next = Some(first);

        while let Some(first) = next.filter(|first| *first <= last) {
            let rest = RowRange { door, service, first, last, large_rows: LargeRows::Name };
            let Some(large) = self.fetch(topology, rest, &mut brought).await? else { break };

            // A leaf that has begun to differ since the comparison waits for a later round.
            let cell = cell_of(large);
            if let Some(leaf) = differing.iter().find(|(leaf, _)| usize::from(leaf.first) == cell) {
                self.queue_large_leaf(door, service, *leaf).await?;
            }
            next = range_of_cell(cell).1.0.checked_add(1).map(Position);
        }
        Ok(brought)
    }

    /// Fetches the missing rows of a range, and adds them to `brought`. Returns early with the position of a large row that the
    /// source has only named.
    pub(super) async fn fetch(
        &self,
        topology: &Topology,
        range: RowRange<'_>,
        brought: &mut Brought,
    ) -> Result<Option<Position>, Failure> {
        let shared = &self.other.shared;
        let RowRange { door, service, last, .. } = range;
        let window = match range.large_rows {
            LargeRows::Name => &self.window,
            LargeRows::Send => &self.large.window,
        };
        let mut next = Some(range.first);

        while let Some(first) = next.filter(|first| *first <= last) {
            let store = shared.store(shared.master.services[service].storage);
            let has_room = shared.env.timeout(ROOM_WITHIN, turn::comes(&shared.env, &**store)).await;
            has_room.map_err(|_| Failure::because(FailureCode::NotReady, NO_ROOM))?;
            let turn = window.enter().await;
            let (digests, upto) = own_rows(shared, service, first, last).await?;
            let held: FxHashSet<u64> = digests.iter().copied().collect();

            let mut asked = shared.env.now();
            let page = RowRange { first, last: upto, ..range };
            let answer = self.while_open(self.show_as_copying(self.ask_for_rows(page, digests))).await;
            let is_late = shared.env.now() >= asked + LATE_AFTER;
            match &answer {
                _ if is_late => turn.was_late(),
                Ok(_) => turn.was_in_time(),
                Err(_) => drop(turn),
            }
            let LinkFetched { rows: LinkRows { upto, unread, mut rows }, large } = answer?;
            if upto < first || large.is_some_and(|large| large < first || large > last) {
                return Err(unexpected_reply());
            }

            // Meanwhile a row may have been deleted, and its tombstone collected.
            if is_late && !rows.is_empty() {
                let received = rows.len();
                asked = shared.env.now();
                rows = self.confirmed(door, service, rows).await?;
                brought.is_outdated |= rows.len() < received;
            }

            let until = asked + BROUGHT_WITHIN;
            let here = |digest: u64| held.contains(&digest);
            let page =
                self.bring_all(topology, service, rows, until, |travels| travels.compared, here).await?;
            if page.rows > 0 {
                let mut tally = self.tally.lock();
                tally.compared_rows += page.rows as u64;
                tally.is_copying = true;
            }
            brought.rows += page.rows;
            brought.is_whole &= unread == 0 && page.is_whole && !brought.is_outdated;

            if large.is_some() {
                return Ok(large);
            }
            next = upto.0.checked_add(1).map(Position);
        }
        Ok(None)
    }

    async fn ask_for_rows(&self, page: RowRange<'_>, digests: Vec<u64>) -> Result<LinkFetched, Failure> {
        let RowRange { door, first, last, .. } = page;
        let service = self.other.shared.master.services[page.service].code;
        let layout = layout_of(&self.other.shared, page.service);

        if page.large_rows == LargeRows::Name {
            let fetch = |proof| LinkFetch { proof, service, layout, first, last, digests: digests.clone() };
            match self.other.ask_for(door, DEADLINE_OF_ROWS, fetch).await {
                // Releases up to 0.1.6 always send large rows.
                Err(failure) if failure.code == FailureCode::Unsupported => {}
                answer => return answer,
            }
        }
        match self.other.ask(door, LinkQuestion::Rows { service, layout, first, last, digests }).await? {
            LinkAnswer::Rows(rows) => Ok(LinkFetched { rows, large: None }),
            _ => Err(unexpected_reply()),
        }
    }

    /// A slow reply holds up the round and its report, so the link's state must show the transfer meanwhile.
    async fn show_as_copying<T>(&self, answer: impl Future<Output = T>) -> T {
        let mut answer = Box::pin(answer);
        if let Ok(answer) = self.other.shared.env.timeout(DEADLINE_OF_PROBE, &mut answer).await {
            return answer;
        }

        {
            let mut tally = self.tally.lock();
            tally.is_copying = true;
            tally.error = None;
        }
        answer.await
    }

    /// Returns those rows of a late reply that the remote node still has, which makes them as fresh as a new reply.
    async fn confirmed(
        &self,
        door: &LinkEndpoint,
        service: usize,
        rows: Vec<LinkRow>,
    ) -> Result<Vec<LinkRow>, Failure> {
        let of = &self.other.shared.master.services[service];
        let layout = layout_of(&self.other.shared, service);

        // A reply ends with its large item. The rows that do not fit are fetched again without it.
        let mut bytes = 0;
        let fits = |row: &LinkRow| {
            bytes += row.key.len() + DIGEST_BYTES;
            bytes <= CONFIRMED_BYTES_MAX
        };
        let rows: Vec<LinkRow> = rows.into_iter().rev().take_while(fits).collect();

        let digests = rows.iter().map(|row| {
            let digest =
                (of.digest)(&row.key, &Bytes::copy_from_slice(&row.item)).map_or(0, |digest| digest.0);
            RowDigest { key: row.key.clone(), digest }
        });
        let digests = digests.collect();
        let confirm = |proof| LinkConfirm { proof, service: of.code, layout, rows: digests };
        let LinkAgreed { yes } = self.other.ask_for(door, LATE_AFTER, confirm).await?;
        Ok(rows.into_iter().zip(yes).filter_map(|(row, is_held)| is_held.then_some(row)).collect())
    }
}

/// Returns the digests of this node's next rows, and the position up to which they are complete.
async fn own_rows(
    shared: &Shared,
    service: usize,
    first: Position,
    last: Position,
) -> Result<(Vec<u64>, Position), Failure> {
    let of = &shared.master.services[service];
    let table = items_table(of.code);
    let after = None;
    let query = RangeQuery { table, first, last, after, rows_max: ROWS_MAX, bytes_max: BYTES_MAX };
    let slice = shared.store(of.storage).range(query).await;
    let slice = slice.map_err(|error| Failure::because(FailureCode::StoreFailed, error))?;
    let upto = slice.rows.last().filter(|_| !slice.end).map_or(last, |(at, _)| at.position);
    let digests = slice.rows.iter().filter_map(|(at, row)| digest_of(of, at, row));
    Ok((digests.map(|digest| digest.0).collect(), upto))
}
