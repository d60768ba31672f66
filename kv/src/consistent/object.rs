//! The stored value of a key in a consistent bucket.

use super::{
    add::ConsistentAdd,
    backup::ConsistentRestore,
    step::ConsistentStep,
    touch::ConsistentTouch,
    write::{self, ConsistentWrite, ConsistentWriteWithoutEcho},
};
use crate::{content::Content, context::Context, get::Fetched, index, object::Sibling, outline};
use rondel_core::{
    Cluster,
    causal::{Actor, Dot, Hlc, Incarnation},
    proto::{
        Msg,
        id::{Position, RequestId},
    },
    register::{Draft, LostWrite, Operations, Register, RegisterError, SalvageOutcome},
    vnode::Index,
    wire,
};
use std::time::Duration;

/// The incarnation in the dot of every consistent write. It marks the dot's counter as a fencing token.
pub(crate) const INCARNATION: Incarnation = Incarnation(u64::MAX);

/// The value of a key in a consistent bucket. A node serves such buckets only if its builder was given
/// `register::<ConsistentObject>()`.
#[wire(released = none)]
#[derive(PartialEq, Eq)]
pub struct ConsistentObject {
    /// The only value, never a tombstone. Its expiry time is informational: the cluster deletes it after `ttl_ms`.
    pub(crate) sibling: Sibling,
    /// The time to live, counted from the write.
    pub(crate) ttl_ms: Option<u64>,
}

impl ConsistentObject {
    /// Returns the object that `request` would write over the draft's value.
    pub(crate) fn written(
        draft: &Draft<'_, Self>,
        request: RequestId,
        content: Content,
        ttl_ms: Option<u64>,
    ) -> Self {
        // Different keys and clusters issue equal tokens. The hash keeps their contexts and vtags apart.
        let hash = blake3::Hasher::new().update(&request.0.to_le_bytes()).update(draft.key()).finalize();
        let birth = u64::from_le_bytes(*hash.as_bytes().first_chunk().expect("a BLAKE3 hash has 32 bytes"));
        let dot = Dot { actor: Actor { incarnation: INCARNATION, birth }, counter: draft.next_token() };
        let previous = draft.value().map_or(0, |held| Hlc::from(&held.sibling.hlc).0);
        let hlc = Hlc(draft.unix_ms().saturating_mul(1 << 16).max(previous.saturating_add(1)));
        Self { sibling: Sibling::new(dot, request, hlc, content), ttl_ms }
    }

    /// Returns the value with its metadata.
    #[must_use]
    pub fn content(&self) -> &Content {
        &self.sibling.content
    }

    /// Returns the object as a read returns it; with `head`, without its value.
    pub(crate) fn into_fetched(self, head: bool) -> Fetched {
        let mut sibling = self.sibling;
        if head {
            sibling.content.value.clear();
        }
        let context = Context::of_version(sibling.dot, sibling.hlc);
        Fetched { siblings: vec![sibling], context }
    }
}

impl From<ConsistentObject> for Fetched {
    fn from(object: ConsistentObject) -> Self {
        object.into_fetched(false)
    }
}

impl Register for ConsistentObject {
    const NAME: &'static str = "kv-strong";
    const IS_BUILT_IN: bool = true;
    const INDEX_VERSION: u32 = 1;
    const EXPIRES_AT_MS: Option<fn(&Msg<Self>) -> Option<u64>> =
        Some(|value| value.sibling.content.expires_at_ms.as_ref().map(|at_ms| at_ms.to_native()));
    const OUTLINE: Option<fn(&Msg<Self>) -> Self> = Some(|value| Self {
        sibling: outline::outline_of_sibling(&value.sibling),
        ttl_ms: value.ttl_ms.as_ref().map(|ttl_ms| ttl_ms.to_native()),
    });

    fn operations(on: &mut Operations<Self>) {
        on.add::<ConsistentWrite>()
            .add::<ConsistentWriteWithoutEcho>()
            .add::<ConsistentRestore>()
            .add::<ConsistentStep>()
            .add::<ConsistentTouch>()
            .add::<ConsistentAdd>()
            .add::<super::backup::ConsistentRewind>();
    }

    fn ttl(&self) -> Option<Duration> {
        self.ttl_ms.map(Duration::from_millis)
    }

    fn position(key: &[u8]) -> Position {
        rondel_buckets::position(key)
    }

    fn prefix_len(key: &[u8]) -> usize {
        rondel_buckets::bucket_bytes(key)
    }

    fn index(key: &[u8], value: &Msg<Self>, out: &mut Index) {
        // The entries never expire by a wall clock: they go when the cluster deletes the value.
        index::content_entries(key, &value.sibling.content, None, out);
    }

    async fn salvage(cluster: &Cluster, lost: LostWrite<Self>) -> Result<SalvageOutcome, RegisterError> {
        write::salvage(lost, cluster.env().unix_ms()).await
    }
}
