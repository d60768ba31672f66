//! Replica inspection for operators: where an object's replicas are, and whether they agree.

use crate::{client::Client, error::GetError, object::Object, vnode::KvVnode};
use rondel_buckets::Bucket;
use rondel_core::{
    message,
    node::ServedSlot,
    proto::{Msg, id::NodeId},
    vnode::{Ctx, Handle, Refusal, State, StoredItem},
    wire,
};
use std::{collections::BTreeMap, time::Duration};

/// A replica that takes longer is reported as not responding.
const ANSWERED_WITHIN: Duration = Duration::from_secs(2);

/// Asks a replica for the state of its row, without merging or read repair.
#[message(id = 4, reply = HeldCopy, released = none)]
pub struct LookAt {}

/// The state of a key on one replica.
#[wire(released = none)]
#[derive(PartialEq, Eq)]
pub enum HeldCopy {
    /// The replica has no row for the key.
    Absent,
    /// The row is corrupt.
    Damaged,
    /// An object, possibly deleted. Equal digests mean equal objects.
    Object {
        /// The digest that replicas compare.
        digest: u64,
        /// How many siblings it has, tombstones included.
        siblings: u32,
        /// Its encoded size in bytes.
        bytes: u64,
    },
}

/// One replica of a key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CopyAt {
    /// The slot and the node that serves it.
    pub slot: ServedSlot,
    /// The replica's state, or `None` if the node did not respond.
    pub held: Option<HeldCopy>,
}

impl Handle<LookAt> for KvVnode {
    fn handle(&mut self, _: &Msg<LookAt>, ctx: &mut Ctx<'_, Object>) -> Result<HeldCopy, Refusal> {
        Ok(match ctx.held() {
            StoredItem::Absent => HeldCopy::Absent,
            StoredItem::Unreadable => HeldCopy::Damaged,
            StoredItem::Item(item) => HeldCopy::Object {
                digest: Self::digest(ctx.key(), &item).0,
                siblings: u32::try_from(item.siblings.len()).unwrap_or(u32::MAX),
                bytes: item.bytes().len() as u64,
            },
        })
    }
}

impl Client {
    /// Returns the state of a key on each node of its active preference list, owners before fallbacks. The list is
    /// empty for a consistent bucket, where a single replica may hold a value that was never committed.
    ///
    /// # Errors
    /// [`GetError`]: the name is invalid or the bucket type is unknown.
    pub async fn copies(&self, bucket: &Bucket, key: &[u8]) -> Result<Vec<CopyAt>, GetError> {
        if self.buckets.props(bucket)?.is_consistent() {
            return Ok(Vec::new());
        }
        let (slots, row) = (self.preference_list(bucket, key)?, self.buckets.row(bucket, key)?);
        let n = u8::try_from(slots.len()).unwrap_or(u8::MAX);
        let asked = self.service.all(&row, LookAt {}).n(n).deadline(ANSWERED_WITHIN).await;
        let answers = asked.into_iter().flatten();
        let held: BTreeMap<NodeId, HeldCopy> =
            answers.filter_map(|answer| Some((answer.node, answer.reply.ok()?.to_owned()))).collect();
        Ok(slots.into_iter().map(|slot| CopyAt { held: held.get(&slot.node).cloned(), slot }).collect())
    }
}
