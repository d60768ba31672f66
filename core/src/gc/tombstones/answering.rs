//! Tombstone garbage collection on a replica: reports whether items may be removed, and removes them.

use super::{
    ANY_TOMBSTONE, ASK, DEADLINE, Due, LET_GO, LINEAGE_BYTES, LINKED, count, lacks_rows, millis, slots_since,
    take_bytes,
};
use crate::{
    dispatch::{Counts, Shared},
    gc::{horizon, pruning},
    replication::record::linked,
    reply::{Failure, FailureCode, Outcome, ReplyTo},
    ring::Partition,
    store::{
        RowKey, RowReader, StoreError,
        row::{Body, Notes, Row},
        until_durable,
    },
    topology::Topology,
    vnode::{
        Digest, Settled,
        fence::Fence,
        lane::batch::hint_key,
        master::Settling,
        service::{ErasedService, items_table},
    },
};
use bytes::{Buf, BufMut, Bytes, BytesMut};
use futures_util::{StreamExt, stream};
use rondel_proto::{
    frame::Head,
    id::{Lineage, Position, StoreId},
};
use std::sync::Arc;

/// Items removed concurrently.
const REMOVED_AT_ONCE: usize = 64;

/// Serves a garbage collection request: reports for each item whether this node approves its removal, or has removed
/// it.
pub(crate) async fn serve(
    shared: &Arc<Shared>,
    topology: &Topology,
    service: usize,
    head: &Head,
    mut body: Bytes,
) -> Outcome {
    let bad = || Failure::because(FailureCode::BadRequest, "a question about items that does not decode");
    let partition = topology.partition(head.position);
    Fence::of(head).check(topology, partition)?;
    if topology.ver(partition) != head.ver {
        return Err(Failure::new(FailureCode::Stale));
    }
    let kind = body.try_get_u8().map_err(|_| bad())?;
    let heard = take_bytes(&mut body).as_deref().map(Counts::from_bytes).ok_or_else(bad)?;
    let asked = if kind & LINKED == 0 { Bytes::new() } else { take_bytes(&mut body).ok_or_else(bad)? };
    let kind = kind & !LINKED;
    if !are_all_asked(shared, &asked) {
        return Err(Failure::because(FailureCode::NotReady, "a linked cluster may hold an older replica"));
    }
    let failed = |error| Failure::because(FailureCode::StoreFailed, error);
    let me = topology.me().store;
    if shared.gc.progress.counts().of(me) < heard.of(me) && !shared.gc.progress.is_lost() {
        shared.gc.progress.note_old_copy();
        return Err(Failure::new(FailureCode::NotServing));
    }
    let is_member = |store| topology.members.values().any(|member| member.occupant.store == store);
    count(shared, me, |counts| counts.learn(&heard, is_member)).map_err(failed)?;
    let mut answer = BytesMut::new();
    if let pruning::ASK | pruning::FORGET = kind {
        let said = pruning::serve(shared, topology, (service, partition), head, kind, body).await?;
        let told = match kind {
            pruning::ASK => take_part(shared, me).await.map_err(failed)?,
            _ => shared.gc.progress.counts_to_report(me).of(me),
        };
        answer.put_u64_le(told);
        answer.put_slice(&said);
        return Ok(answer.freeze());
    }
    let table = items_table(shared.master.services[service].code);
    let mut due = Vec::new();
    while !body.is_empty() {
        due.push(take_due(table, &mut body).ok_or_else(bad)?);
    }
    match kind {
        ASK => {
            let said = has_nothing_older(shared, topology, service, partition, &due).await.map_err(failed)?;
            answer.put_u64_le(take_part(shared, me).await.map_err(failed)?);
            answer.extend(said.into_iter().map(u8::from));
        }
        LET_GO => {
            answer.put_u64_le(shared.gc.progress.counts_to_report(me).of(me));
            let let_go = due.into_iter().map(|due| let_go(shared, topology, service, head, due));
            answer.extend(
                stream::iter(let_go).buffered(REMOVED_AT_ONCE).map(u8::from).collect::<Vec<u8>>().await,
            );
        }
        _ => return Err(bad()),
    }
    Ok(answer.freeze())
}

/// Whether the query covers all clusters that are linked to this one. The requester may not know of a link yet, or may
/// have started before it was created.
fn are_all_asked(shared: &Shared, asked: &[u8]) -> bool {
    let is_asked =
        |lineage: Lineage| asked.chunks(LINEAGE_BYTES).any(|asked| asked == lineage.0.to_le_bytes());
    let are_asked = |now: Arc<Topology>| linked(&now).iter().all(|link| is_asked(link.with.lineage));
    shared.topology().is_some_and(are_asked)
}

/// Returns for each item whether this node has no hint or feed mark for it, and either no row or the same row for the
/// grace period.
async fn has_nothing_older(
    shared: &Arc<Shared>,
    topology: &Topology,
    service: usize,
    partition: Partition,
    due: &[Due],
) -> Result<Vec<bool>, StoreError> {
    let of = &shared.master.services[service];
    if lacks_rows(shared, service, partition) {
        return Ok(vec![false; due.len()]);
    }
    let (replicas, now_ms) = (topology.replicas(), shared.gc.uptime.now_ms());
    let slots_ms = slots_since(shared, topology, partition);
    let hints = |due: &Due| (0..replicas).map(|slot| hint_key(of.code, &due.at, slot)).collect::<Vec<_>>();
    let keys: Vec<RowKey> =
        due.iter().flat_map(|due| std::iter::once(due.at.clone()).chain(hints(due))).collect();
    let settled = |due: &Due, row: Option<&Bytes>, is_hinted: bool| {
        let is_settled = row.is_none_or(|row| {
            let notes = Notes::of(row);
            let is_old = notes.held_since_ms().is_some_and(|since| {
                now_ms.saturating_sub(since.max(slots_ms)) >= millis(shared.gc.grace_period)
            });
            let digest = digest_to_go(shared, of, due, row);
            let is_same = digest.is_some() && digest == notes.digest.map(Digest) && !Row::is_partial(row);
            let n = if due.n == 0 { Row::decode_sound(row).map_or(0, |row| row.n_val) } else { due.n };
            let is_mine = topology.is_mine(partition, n);
            // After an outage this node may assume an earlier time than the others, and collection waits for it.
            let is_over = is_over(of, due, row, shared.env.passed_ms());
            let may_go = is_mine && is_old && is_same && is_over;
            if !may_go {
                let key = &due.at.key;
                tracing::debug!(service = of.name, ?key, is_mine, is_old, is_same, is_over, "an item stays");
            }
            may_go
        });
        if is_hinted {
            tracing::debug!(service = of.name, key = ?due.at.key, "an item stays: there is a hint of it");
        }
        is_settled && !is_hinted
    };

    let mut rows = RowReader::new(&**shared.store(of.storage), &keys);
    let mut answers = Vec::with_capacity(due.len());
    for due in due {
        let row = rows.next_row().await?;
        let mut is_hinted = false;
        for _ in 0..replicas {
            is_hinted |= rows.next_row().await?.is_some();
        }
        answers.push(settled(due, row.as_ref(), is_hinted) && !shared.master.marks().retain(&due.at).await?);
    }
    Ok(answers)
}

/// Whether any part of an item can be collected at `passed_ms`.
fn is_over(of: &ErasedService, due: &Due, row: &Bytes, passed_ms: u64) -> bool {
    match of.row(&due.at, row, false) {
        Ok(Row { body: Body::Item(item), .. }) => !matches!((of.settled)(&item, passed_ms), Settled::Same),
        _ => false,
    }
}

/// Returns the digest that a row must have to match the query.
fn digest_to_go(shared: &Shared, of: &ErasedService, due: &Due, row: &Bytes) -> Option<Digest> {
    if due.digest != ANY_TOMBSTONE {
        return Some(due.digest);
    }
    let Ok(Row { body: Body::Item(item), .. }) = of.row(&due.at, row, false) else { return None };
    let long_ago_ms = shared.env.passed_ms().saturating_sub(millis(shared.gc.grace_period));
    let is_over = matches!((of.settled)(&item, long_ago_ms), Settled::Nothing);
    Notes::of(row).digest.filter(|_| is_over).map(Digest)
}

/// Collects an item. Returns whether its row has shrunk or is gone.
async fn let_go(shared: &Arc<Shared>, topology: &Topology, service: usize, head: &Head, due: Due) -> bool {
    let of = &shared.master.services[service];
    let held_ms = shared.gc.uptime.now_ms().saturating_sub(slots_since(
        shared,
        topology,
        topology.partition(due.at.position),
    ));
    if held_ms < millis(shared.gc.grace_period) {
        return false;
    }
    let held = shared.store(of.storage).read(vec![due.at.clone()]).await;
    let digest = match held.as_deref() {
        Ok([Some(row)]) => digest_to_go(shared, of, &due, row),
        Ok([None]) => return true,
        _ => None,
    };
    let Some(digest) = digest else { return false };
    let (reply, answer) = ReplyTo::channel();
    shared.master.settle(Settling {
        service,
        partition: topology.partition(due.at.position),
        at: due.at,
        digest,
        age: shared.gc.grace_period,
        fence: Fence::of(head),
        replicas: topology.replicas(),
        deadline: shared.env.now() + DEADLINE,
        reply,
    });
    let gone = answer.was_done().await;
    if !gone {
        tracing::debug!(service = of.name, "an item stays: it has changed");
    }
    gone
}

/// Counts a draining member's release like a query, and returns the new count. Collections no longer ask that member, so
/// a copy of its store from before the release must pass the stale replica check.
pub(crate) async fn count_release(shared: &Shared, me: StoreId) -> Result<u64, Failure> {
    if !horizon::record(shared).await {
        return Err(Failure::because(
            FailureCode::NotReady,
            "the garbage collection horizon is not recorded",
        ));
    }
    take_part(shared, me).await.map_err(|error| Failure::because(FailureCode::StoreFailed, error))
}

/// Durably increments and returns this store's count of queries. A node that knows the count can detect any earlier
/// copy of the store.
async fn take_part(shared: &Shared, me: StoreId) -> Result<u64, StoreError> {
    let mut told = 0;
    count(shared, me, |counts| {
        told = counts.of(me) + 1;
        counts.raise(me, told);
    })?;
    let all = shared.durable.apply(Vec::new())?;
    until_durable(&*shared.durable, all).await?;
    shared.gc.progress.is_durable(told);
    Ok(told)
}

fn take_due(table: crate::store::TableId, body: &mut Bytes) -> Option<Due> {
    let position = Position(body.try_get_u64_le().ok()?);
    let n = body.try_get_u8().ok()?;
    let digest = Digest(body.try_get_u64_le().ok()?);
    let key = take_bytes(body)?;
    Some(Due { at: RowKey { table, position, key }, n, digest, is_gone: false })
}
