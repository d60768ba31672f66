//! Where the copies of an object are, and whether they are the same: for people who look into a cluster.

use crate::{client::Client, error::GetError, object::Object, vnode::KvVnode};
use rondel_buckets::Bucket;
use rondel_core::{
    message,
    node::ServedSlot,
    proto::{Msg, id::NodeId},
    vnode::{Ctx, Handle, Held, Refusal, State},
    wire,
};
use std::{collections::BTreeMap, time::Duration};

/// Who takes longer is told of as silent.
const ANSWERED_WITHIN: Duration = Duration::from_secs(2);

/// Asks a replica what it holds of a key, as it is there: nothing is merged or repaired.
#[message(id = 4, reply = HeldCopy, released = none)]
pub struct LookAt {}

/// What a replica holds of a key.
#[wire(released = none)]
#[derive(PartialEq, Eq)]
pub enum HeldCopy {
    /// The replica has no row for the key.
    Absent,
    /// Something that can't be read.
    Damaged,
    /// An object, or what a delete has left of it. Equal digests mean equal objects.
    Object {
        /// What it means, as replicas compare it.
        digest: u64,
        /// How many siblings it has, tombstones included.
        siblings: u32,
        /// Its size.
        bytes: u64,
    },
}

/// One of the places that a key has.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CopyAt {
    /// Who serves it.
    pub slot: ServedSlot,
    /// What is there; none if the node does not say.
    pub held: Option<HeldCopy>,
}

impl Handle<LookAt> for KvVnode {
    fn handle(&mut self, _: &Msg<LookAt>, ctx: &mut Ctx<'_, Object>) -> Result<HeldCopy, Refusal> {
        Ok(match ctx.held() {
            Held::Absent => HeldCopy::Absent,
            Held::Unreadable => HeldCopy::Damaged,
            Held::Item(item) => HeldCopy::Object {
                digest: Self::digest(ctx.key(), &item).0,
                siblings: u32::try_from(item.siblings.len()).unwrap_or(u32::MAX),
                bytes: item.bytes().len() as u64,
            },
        })
    }
}

impl Client {
    /// What each node that serves a key now holds of it: owners first, then those that stand in for one.
    ///
    /// # Errors
    /// [`GetError`], for a name or a type that there can't be.
    pub async fn copies(&self, bucket: &Bucket, key: &[u8]) -> Result<Vec<CopyAt>, GetError> {
        let (slots, row) = (self.preference_list(bucket, key)?, bucket.row(key)?);
        let n = u8::try_from(slots.len()).unwrap_or(u8::MAX);
        let asked = self.service.all(&row, LookAt {}).n(n).deadline(ANSWERED_WITHIN).await;
        let answers = asked.into_iter().flatten();
        let held: BTreeMap<NodeId, HeldCopy> =
            answers.filter_map(|answer| Some((answer.node, answer.reply.ok()?.to_owned()))).collect();
        Ok(slots.into_iter().map(|slot| CopyAt { held: held.get(&slot.node).cloned(), slot }).collect())
    }
}
