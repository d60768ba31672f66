//! Scans of the items that have changed since a set of cursors.
//!
//! Every member that is up lists the keys that its store has stored since its cursor. A key counts if any member lists it,
//! and is then read from all available owners. A member that takes no part in some page is reported as absent, and the caller
//! keeps its old cursor.

use super::{
    PAGE_BYTES_MAX, PAGE_DEADLINE, PAGE_ROWS_MAX, READ_AT_ONCE, RawPage, Scan, may_pass, plan::ChangeFilter,
};
use crate::{
    caspaxos::Action,
    dispatch::Shared,
    reply::{Failure, FailureCode, Outcome},
    request::{
        RequestError, ask,
        cover::{Cover, Covers, LOOK_AGAIN, MajorityCovers, PASSING_MAX, Unfit},
        holders::{check_versions, encode_versions},
        register::{
            self, Target,
            phase::{Encoded, Phase},
        },
    },
    ring::Partition,
    store::{
        RangeQuery, RowKey, SequenceCursor,
        row::{Body, Row},
    },
    topology::Topology,
    vnode::{ctx::Absorbed, master::core_message, service::items_table},
};
use bytes::Bytes;
use futures_util::{StreamExt as _, TryStreamExt as _, future::join_all, stream};
use rondel_proto::{
    Msg, Wire as _, boxed,
    id::{NodeId, Position},
    wire,
};
use std::{collections::BTreeMap, sync::Arc};
use tokio::sync::mpsc;

/// Asks a member for a page of the keys that it has stored since a cursor.
#[wire(crate = rondel_proto, released = none)]
struct ChangesRequest {
    incarnation: u64,
    number: u32,
    first: u64,
    last: u64,
    after: Option<ChangedRow>,
    /// The lowest replication factor of the scan.
    n: u8,
    /// The partitions' versions. A member that knows a later one may have handed rows off since the cover was planned.
    versions: Vec<u8>,
}

#[wire(crate = rondel_proto, released = none)]
enum ChangesReply {
    Page {
        rows: Vec<ChangedRow>,
        end: bool,
        /// The first positions of the partitions in which the store may lack rows.
        lacking: Vec<u64>,
    },
    Untracked(String),
}

#[wire(crate = rondel_proto, released = none)]
struct ChangedRow {
    position: u64,
    key: Vec<u8>,
    /// The member's replica, if reads may not reach it: that of a fallback, or of a slot's future owner. It is empty if it
    /// is too large to send.
    item: Option<Vec<u8>>,
}

/// The members that have listed a key, each with its replica if it has sent one.
type Listers = Vec<(NodeId, Option<Vec<u8>>)>;

/// The owners that answer, by partition and replication factor. A factor that the plan omits has no entry.
type RangeCover = BTreeMap<(u16, u8), Cover>;

/// The progress in one range of the ring.
struct RangeListing {
    range: Partition,
    after: Option<(Position, Bytes)>,
    /// The members that have failed, or lack rows.
    unfit: Unfit,
}

/// Why a page was not listed.
enum PageError {
    /// The next attempt may succeed.
    Transient(u16, Failure),
    Fatal(RequestError),
}

impl Scan {
    /// Sends the changed items of a range, in ring order. An item that is gone, and any register, has an empty reply.
    #[boxed]
    pub(super) async fn changes(
        &self,
        range: Partition,
        filter: &ChangeFilter,
        sender: mpsc::Sender<RawPage>,
    ) {
        let env = &self.shared.env;
        let mut listing = RangeListing { range, after: self.first_cursor(), unfit: Unfit::new() };
        let mut passes_by = env.now() + PASSING_MAX;

        while !sender.is_closed() {
            let is_last_attempt = env.now() >= passes_by;
            let error = match self.changed_page(&mut listing, filter, is_last_attempt, &sender).await {
                Ok(true) => return,
                Ok(false) => {
                    passes_by = env.now() + PASSING_MAX;
                    continue;
                }
                Err(PageError::Transient(..)) if !is_last_attempt => {
                    env.sleep(LOOK_AGAIN).await;
                    continue;
                }
                Err(PageError::Transient(partition, failure)) => {
                    RequestError::Uncovered { partition, failure }
                }
                Err(PageError::Fatal(error)) => error,
            };
            return drop(sender.send(Err(error)).await);
        }
    }

    /// Sends the next page, if the members allow it, and returns whether it was the last.
    async fn changed_page(
        &self,
        listing: &mut RangeListing,
        filter: &ChangeFilter,
        is_last_attempt: bool,
        sender: &mpsc::Sender<RawPage>,
    ) -> Result<bool, PageError> {
        let topology = self.topology();
        let all = topology.placement().iter().map(|(partition, _)| partition);
        let within = listing.range.first()..=listing.range.last();
        let partitions: Vec<Partition> =
            all.filter(|partition| within.contains(&partition.first())).collect();

        // The cover comes first. A hint that is delivered during the listing could otherwise be in nobody's page.
        let (cover, (keys, end)) = loop {
            let cover =
                self.cover_range(&topology, &partitions, &listing.unfit, is_last_attempt, sender).await;
            let cover = cover.inspect_err(|_| listing.unfit.clear())?;

            let unfit_before = listing.unfit.len();
            let page = self.list_members(&topology, &partitions, listing, filter).await?;
            if listing.unfit.len() == unfit_before {
                break (cover, page);
            }
        };

        let last = keys.keys().next_back().cloned();
        let read = async |((position, key), listers): ((Position, Bytes), Listers)| {
            let partition = topology.partition(position).index();
            let owners = (self.plan.n_of)(&key).and_then(|n| Some((n, cover.get(&(partition, n))?)));
            let Some((n, owners)) = owners else { return Ok(None) };

            let at = self.shared.master.row(self.service, position, key.clone());
            match self.read_changed(&topology, &at, (n, owners), listers, filter).await {
                Ok(reply) => Ok(Some(Ok(vec![(key, reply.unwrap_or_default())]))),
                Err(failure) if failure.code == FailureCode::Corrupt => {
                    Ok(Some(Err(RequestError::corrupt_row(partition, &key))))
                }
                Err(failure) => Err(PageError::Transient(partition, failure)),
            }
        };

        // Large items must not wait for the rest of their page.
        let mut rows = std::pin::pin!(
            stream::iter(keys)
                .map(|key| async {
                    let at = key.0.clone();
                    read(key).await.map(|page| (at, page))
                })
                .buffered(READ_AT_ONCE)
        );
        while let Some((at, page)) = rows.try_next().await? {
            if let Some(page) = page
                && sender.send(page).await.is_err()
            {
                return Ok(true);
            }
            listing.after = Some(at);
        }
        Ok(end || last.is_none())
    }

    /// Finds, for each partition, available owners that together have every acknowledged write.
    async fn cover_range(
        &self,
        topology: &Topology,
        partitions: &[Partition],
        unfit: &Unfit,
        is_last_attempt: bool,
        sender: &mpsc::Sender<RawPage>,
    ) -> Result<RangeCover, PageError> {
        let mut all = RangeCover::new();
        for &n in &self.plan.n_vals {
            let of = (self.service, n);
            let covers: Vec<_> = if self.is_of_registers() {
                let covers = MajorityCovers::look(&self.shared, topology, of, partitions, unfit).await;
                partitions.iter().map(|partition| covers.of(*partition)).collect()
            } else {
                let covers = Covers::look(&self.shared, topology, of, partitions, unfit).await;
                self.report_uncovered(covers.uncovered_partition(&self.ring), n, sender).await;
                partitions.iter().map(|partition| covers.of(*partition)).collect()
            };

            for (partition, cover) in partitions.iter().map(|partition| partition.index()).zip(covers) {
                match cover {
                    Ok(cover) => drop(all.insert((partition, n), cover)),
                    Err(failure) if may_pass(&failure) && !is_last_attempt => {
                        return Err(PageError::Transient(partition, failure));
                    }
                    Err(_) if (self.plan.may_omit)(n) => {}
                    Err(failure) => {
                        return Err(PageError::Fatal(RequestError::Uncovered { partition, failure }));
                    }
                }
            }
        }
        Ok(all)
    }

    /// Unites the next pages of all members, up to the last key that all of them cover. Also returns whether that is the end.
    async fn list_members(
        &self,
        topology: &Topology,
        partitions: &[Partition],
        listing: &mut RangeListing,
        filter: &ChangeFilter,
    ) -> Result<(BTreeMap<(Position, Bytes), Listers>, bool), PageError> {
        let untracked = |why: String| PageError::Fatal(RequestError::Refused(why));
        if filter.since.keys().any(|node| !topology.members.contains_key(node)) {
            return Err(untracked("a member has left since the previous backup".into()));
        }

        let reach = self.shared.reach(self.shared.master.services[self.service].code);
        let mut requests = Vec::new();
        for &node in topology.members.keys() {
            let has_failed =
                partitions.iter().all(|partition| listing.unfit.contains(&(node, partition.index())));
            match filter.since.get(&node) {
                _ if reach.lacks_service(node) => {}
                _ if has_failed || !reach.up(node) => (filter.on_absent)(node),
                Some(cursor) => requests.push((node, self.request(topology, partitions, listing, *cursor))),
                None => {
                    return Err(untracked(
                        "a node has joined, or has missed a backup that read all keys".to_owned(),
                    ));
                }
            }
        }
        let replies =
            join_all(requests.iter().map(|(node, request)| self.ask_changes(*node, request.clone()))).await;

        let mut keys = BTreeMap::<_, Listers>::new();
        let mut stop: Option<(Position, Bytes)> = None;
        for ((node, _), reply) in requests.into_iter().zip(replies) {
            let (rows, end, lacking) = match reply {
                Ok(ChangesReply::Page { rows, end, lacking }) => (rows, end, lacking),
                Ok(ChangesReply::Untracked(why)) => {
                    return Err(untracked(format!("{} {why}", topology.names_of(&[node]))));
                }
                Err(failure) if failure.code == FailureCode::Stale => {
                    return Err(PageError::Transient(partitions[0].index(), failure));
                }
                Err(failure) => {
                    tracing::debug!(%node, %failure, "a member does not list its changes");
                    listing.unfit.extend(partitions.iter().map(|partition| (node, partition.index())));
                    continue;
                }
            };

            listing
                .unfit
                .extend(lacking.into_iter().map(|first| (node, topology.partition(Position(first)).index())));
            let last =
                rows.last().filter(|_| !end).map(|row| (Position(row.position), row.key.clone().into()));
            stop = stop.into_iter().chain(last).min();
            for ChangedRow { position, key, item } in rows {
                keys.entry((Position(position), key.into())).or_default().push((node, item));
            }
        }

        keys.retain(|at, _| stop.as_ref().is_none_or(|stop| at <= stop));
        Ok((keys, stop.is_none()))
    }

    fn request(
        &self,
        topology: &Topology,
        partitions: &[Partition],
        listing: &RangeListing,
        since: SequenceCursor,
    ) -> Bytes {
        let after = |(position, key): &(Position, Bytes)| ChangedRow {
            position: position.0,
            key: key.to_vec(),
            item: None,
        };
        let request = ChangesRequest {
            incarnation: since.incarnation,
            number: since.number,
            first: listing.range.first().0,
            last: listing.range.last().0,
            after: listing.after.as_ref().map(after),
            n: self.plan.n_vals.first().copied().unwrap_or(1),
            versions: encode_versions(topology, partitions).into(),
        };
        request.encode()
    }

    async fn ask_changes(&self, node: NodeId, request: Bytes) -> Result<ChangesReply, Failure> {
        let until = self.shared.env.now() + PAGE_DEADLINE;
        let reply = match node == self.shared.me {
            true => serve(&self.shared, self.service, request).await?,
            false => ask(&self.shared, self.service, node, core_message::CHANGES, request, until).await?,
        };
        let reply = Msg::<ChangesReply>::from_bytes(reply);
        Ok(reply.map_err(|bad| Failure::because(FailureCode::BadRequest, bad))?.to_owned())
    }

    /// Evaluates the scan on the merge of all available replicas. A replica that is left out may hold a write which no store
    /// lists again, once its cursor has advanced.
    async fn read_changed(
        &self,
        topology: &Topology,
        at: &RowKey,
        (n, cover): (u8, &Cover),
        listers: Listers,
        filter: &ChangeFilter,
    ) -> Result<Option<Bytes>, Failure> {
        let keep_cursors = || listers.iter().for_each(|(node, _)| (filter.on_absent)(*node));
        if self.is_of_registers() {
            if !self.decide_register(topology, at, n, cover).await {
                keep_cursors();
            }
            return Ok(None);
        }

        let slots = cover.owners.iter().fold(0, |all, (_, slots)| all | slots).count_ones();
        let found = match self.read_owners(at, n, u8::try_from(slots).unwrap_or(n)).await {
            Ok(found) => found,
            Err(_) => {
                keep_cursors();
                self.read_majority(at, n).await?
            }
        };

        let of = &self.shared.master.services[found.service];
        let mut merged = found.item;
        for replica in listers.into_iter().filter_map(|(_, item)| item).map(Bytes::from) {
            if replica.is_empty() {
                return Err(Failure::new(FailureCode::Corrupt));
            }
            let absorbed = merged.as_ref().map(|held| (of.merge)(held, &replica)).transpose();
            merged = match absorbed.map_err(|bad| Failure::because(FailureCode::NotReady, bad))? {
                Some(Absorbed::Changed(both)) => Some(both),
                Some(Absorbed::Unchanged) => merged,
                None => Some(replica),
            };
        }

        let shown = merged.and_then(|item| of.shown(item, self.shared.env.unix_ms()));
        shown.map_or(Ok(None), |item| self.evaluate(at, &item))
    }

    /// Makes a value that only a minority has accepted either chosen or impossible. Returns whether that has succeeded.
    async fn decide_register(&self, topology: &Topology, at: &RowKey, n: u8, cover: &Cover) -> bool {
        let target = Target::new(self.service, at.clone(), n, self.shared.env.now() + PAGE_DEADLINE);
        let mut read = Phase::new(&self.shared, topology, &target);
        read.send(&cover.owners, &Encoded::new(n, Action::Read { with_item: false }, false));
        read.finish().await;

        let all_agree = read.reports.len() == cover.owners.len()
            && read.reports.windows(2).all(|two| two[0].1.ballot() == two[1].1.ballot());
        all_agree || register::expire(&self.shared, &target, None).await.is_ok()
    }
}

/// Lists one page of this node's changes.
#[boxed]
#[doc(hidden)]
pub async fn serve(shared: &Arc<Shared>, service: usize, body: Bytes) -> Outcome {
    let request = Msg::<ChangesRequest>::from_bytes(body);
    let request = request.map_err(|bad| Failure::because(FailureCode::BadRequest, bad))?.to_owned();
    let of = &shared.master.services[service];
    let store = shared.store(of.storage);
    let failed = |error| Failure::because(FailureCode::StoreFailed, error);
    let topology = || shared.topology().ok_or_else(|| Failure::new(FailureCode::NotServing));

    let mut gaps = store.gaps();
    let query = RangeQuery {
        table: items_table(of.code),
        first: Position(request.first),
        last: Position(request.last),
        after: request.after.map(|after| (Position(after.position), after.key.into())),
        rows_max: PAGE_ROWS_MAX,
        bytes_max: PAGE_BYTES_MAX,
    };
    let since = SequenceCursor { incarnation: request.incarnation, number: request.number };
    let changed = match store.changed_keys(query, since).await.map_err(failed)? {
        Ok(changed) => changed,
        Err(why) => return Ok(ChangesReply::Untracked(why.to_string()).encode()),
    };

    let listed = topology()?;
    let mut rows = Vec::new();
    let mut bytes = 0;
    for at in &changed.keys {
        if bytes >= PAGE_BYTES_MAX {
            break;
        }
        let is_read =
            listed.slots(listed.partition(at.position)).read_slots(listed.me(), request.n.into()) != 0;
        let row = match is_read || of.holds_registers() {
            true => None,
            false => store.read(vec![at.clone()]).await.map_err(failed)?.pop().flatten(),
        };
        let item = row.and_then(|row| match of.row(at, &row, false) {
            Ok(Row { body: Body::Item(item), .. }) => {
                let is_sendable =
                    shared.master.check_size(service, listed.partition(at.position), at, item.len());
                Some(if is_sendable { item.to_vec() } else { Vec::new() })
            }
            _ => None,
        });
        bytes += at.key.len() + item.as_ref().map_or(0, Vec::len);
        rows.push(ChangedRow { position: at.position.0, key: at.key.to_vec(), item });
    }

    let now = topology()?;
    check_versions(&now, request.versions.into())
        .map_err(|_| Failure::because(FailureCode::Stale, "slots are moving"))?;
    gaps.extend(store.gaps());
    let is_lacking = |partition: &Partition| {
        gaps.iter().any(|gap| gap.first <= partition.last() && partition.first() <= gap.last)
            || of.holds_registers()
                && now.is_mine(*partition, request.n)
                && shared.master.acceptors().may_vote(&now, *partition, request.n).is_err()
    };
    let all = now.placement().iter().map(|(partition, _)| partition);
    let partitions = all.filter(|partition| (request.first..=request.last).contains(&partition.first().0));
    let lacking = partitions.filter(is_lacking).map(|partition| partition.first().0).collect();

    let end = changed.end && rows.len() == changed.keys.len();
    Ok(ChangesReply::Page { rows, end, lacking }.encode())
}
