//! Transfer of an [oversized](crate::vnode::oversized) row in pieces, so that no frame limits its size.
//!
//! The receiver always pulls, one row at a time, and the source keeps no state. Each piece has the hash of the whole item,
//! so the last one also proves that the source still holds it: the row is then as fresh as one in a slice, on which the
//! collection of tombstones relies. A node with a hint or a stray replica [offers](offer) the row, and the owner pulls it.
//!
//! Both requests are kinds of [`core_message::COMPARE`]. Earlier releases refuse them.

use super::{
    refill::slice::{Copy, put_place, take_place},
    transfer::absorb,
    turn,
};
use crate::{
    anti_entropy::compare::{DEADLINE, Part, RowPlace, Source},
    dispatch::{Outgoing, Shared},
    reply::{Failure, FailureCode, Outcome},
    store::{
        RowKey,
        row::{Body, Row},
    },
    topology::Topology,
    vnode::master::{core_message, fence},
};
use bytes::{Buf, BufMut, Bytes, BytesMut};
use rondel_proto::{
    frame::{Head, flags},
    id::{NodeId, Position},
};
use std::{sync::Arc, time::Instant};

/// Request kinds. The row's place follows, and then an offset or the item's hash. A piece starts with the item's hash,
/// length and `n_val`.
const PIECE: u8 = 2;
const OFFER: u8 = 3;
/// How often a pull starts over because the row has changed, before it fails.
const RESTARTS_MAX: usize = 3;

/// The pull of one row from another node.
pub(super) struct Pull<'a> {
    pub(super) shared: &'a Arc<Shared>,
    pub(super) topology: &'a Topology,
    pub(super) from: Source,
    pub(super) service: usize,
    /// Mask of the slots as whose owner this node stores the row.
    pub(super) own_slots: u16,
    /// The flags with which the row is [absorbed](absorb).
    pub(super) why: u8,
}

impl Pull<'_> {
    /// Merges the source's row into the local one, once `inspect` has accepted it.
    pub(super) async fn run(
        &self,
        place: RowPlace,
        inspect: impl FnOnce(&Copy) -> Result<(), Failure>,
    ) -> Result<(), Failure> {
        let _turn = self.shared.handoff.oversized_turn.lock().await;
        let copy = self.fetch(place).await?;
        inspect(&copy)?;

        let part = Part { service: self.service, partition: self.topology.partition(copy.position), slot: 0 };
        absorb(self.shared, self.topology, part, self.own_slots, copy, self.why).await
    }

    async fn fetch(&self, (position, key): RowPlace) -> Result<Copy, Failure> {
        let mut item = Vec::new();
        let mut item_hash = None;
        let mut restarts = 0;

        while restarts <= RESTARTS_MAX {
            let offset = (item.len() as u64).to_le_bytes();
            let request = request(
                self.shared,
                self.topology,
                self.from,
                self.service,
                PIECE,
                (position, &key),
                &offset,
            );
            let mut piece = self.shared.ask_bulk(self.from.node, self.service, request).await?;
            let hash = piece.try_get_u128_le().map_err(|_| malformed())?;
            let len = piece.try_get_u32_le().map_err(|_| malformed())? as usize;
            let n = piece.try_get_u8().map_err(|_| malformed())?;
            self.shared.handoff.transfer_limit.take(&self.shared.env, piece.len() as u64).await;

            if *item_hash.get_or_insert(hash) != hash {
                item = Vec::new();
                item_hash = None;
                restarts += 1;
                continue;
            }
            item.reserve_exact(len.saturating_sub(item.len()));
            item.extend_from_slice(&piece);
            if item.len() >= len {
                return Ok(Copy { position, key, n, item: item.into() });
            }
        }
        Err(changed())
    }
}

/// Makes an owner pull this node's row, which must still hold `item`. Returns when it is durable there.
pub(super) async fn offer(
    shared: &Arc<Shared>,
    topology: &Topology,
    to: Source,
    service: usize,
    (at, item): (&RowKey, &[u8]),
    deadline: Instant,
) -> Outcome {
    let hash = hash_of(item).to_le_bytes();
    let request = request(shared, topology, to, service, OFFER, (at.position, &at.key), &hash);
    shared.ask_bulk(to.node, service, Outgoing { deadline, ..request }).await
}

fn request(
    shared: &Shared,
    topology: &Topology,
    to: Source,
    service: usize,
    kind: u8,
    (position, key): (Position, &[u8]),
    argument: &[u8],
) -> Outgoing {
    let mut body = BytesMut::from(&[kind][..]);
    put_place(&mut body, position, key);
    body.put_slice(argument);

    let ver = topology.ver(topology.partition(position));
    let head = Head { slots: to.slots, ver, position, ..shared.head(service, core_message::COMPARE) };
    Outgoing { head, key: Bytes::new(), body: body.freeze(), deadline: shared.env.now() + DEADLINE }
}

/// Returns whether the body of a [`core_message::COMPARE`] is for [`serve`].
pub fn is_request(body: &[u8]) -> bool {
    matches!(body.first(), Some(&(PIECE | OFFER)))
}

/// Returns a piece of a row, or pulls the row that `sender` offers.
pub async fn serve(
    shared: &Arc<Shared>,
    topology: &Topology,
    service: usize,
    sender: NodeId,
    head: &Head,
    mut body: Bytes,
    deadline: Instant,
) -> Outcome {
    let kind = body.try_get_u8().map_err(|_| malformed())?;
    let (position, key) = take_place(&mut body).ok_or_else(malformed)?;
    fence(topology, topology.partition(position), head)?;
    if kind == PIECE {
        let offset = body.try_get_u64_le().ok().and_then(|offset| usize::try_from(offset).ok());
        let at = shared.master.row(service, position, key);
        return read_piece(shared, service, at, offset.ok_or_else(malformed)?).await;
    }

    // The sender drops its hint on success, so no other item may pass for the one that it has offered.
    let offered = body.try_get_u128_le().map_err(|_| malformed())?;
    let is_offered = |copy: &Copy| if hash_of(&copy.item) == offered { Ok(()) } else { Err(changed()) };
    let from = Source { node: sender, slots: 0 };
    let pull = Pull { shared, topology, from, service, own_slots: head.slots, why: flags::KNOWN };
    let pulled = async {
        shared.admits_writes(service, false).map_err(Failure::new)?;
        turn::comes(&shared.env, &**shared.store(shared.master.services[service].storage)).await;
        pull.run((position, key), is_offered).await
    };
    let pulled = shared.env.timeout_at(deadline, pulled).await;
    pulled.map_err(|_| Failure::new(FailureCode::Overloaded))?.map(|()| Bytes::new())
}

async fn read_piece(shared: &Shared, service: usize, at: RowKey, offset: usize) -> Outcome {
    let of = &shared.master.services[service];
    let rows = shared.store(of.storage).read(vec![at.clone()]).await;
    let row = rows.map_err(|error| Failure::because(FailureCode::StoreFailed, error))?.pop().flatten();
    let Some(Ok(Row { n_val, body: Body::Item(item), .. })) = row.map(|row| of.row(&at, &row, false)) else {
        return Err(changed());
    };

    let rest = item.get(offset..).unwrap_or_default();
    let piece = &rest[..rest.len().min(shared.master.oversized().ordinary_bytes_max())];
    let mut out = BytesMut::new();
    out.put_u128_le(hash_of(&item));
    out.put_u32_le(u32::try_from(item.len()).map_err(|_| malformed())?);
    out.put_u8(n_val);
    out.put_slice(piece);
    Ok(out.freeze())
}

fn hash_of(item: &[u8]) -> u128 {
    u128::from_le_bytes(*blake3::hash(item).as_bytes().first_chunk().expect("a hash has 32 bytes"))
}

fn changed() -> Failure {
    Failure::because(FailureCode::NotReady, "an oversized row has changed during its transfer")
}

fn malformed() -> Failure {
    Failure::because(FailureCode::BadRequest, "a piece of a row, or a request for one, does not decode")
}
