//! The key-value vnode: it coordinates puts and serves listings for one partition. Core handles reads.
//!
//! With `allow_mult`, a put supersedes only the siblings that its context covers, siblings with equal content if the
//! client supplied a request id, and tombstones if it has no context. Its dot is new, and its timestamp is later than
//! any that the client has seen. A put that later writes have overtaken supersedes none of them. A refused put changes nothing.
//!
//! If a put superseded only what its context covers, a client that repeats one write would fill the object, and a key that is
//! deleted and rewritten would keep an empty sibling. A put with a context keeps the tombstones that it does not cover, so
//! that its client learns of a delete that followed its read.

use crate::{
    backup::Whole,
    command::{ArchivedPut, Condition, List, Put, PutRefusal, PutReply},
    copies::LookAt,
    echo::PutWithoutEcho,
    fence, index, losers,
    object::{self, Object, Sibling},
    outline, restore,
    view::ObjectView,
};
use rondel_buckets::{SERVICE, parts};
use rondel_core::{
    causal::{Dot, Entries, Hlc},
    proto::{
        Msg, Wire,
        id::{Actor, Position, RequestId},
    },
    ring::Partition,
    vnode::{
        BoxError, Ctx, Digest, Handle, Index, Merged, Refusal, Registry, Scan, Settled, State, StoredItem,
        Vnode,
    },
};

/// How far a context may advance this node's clock. The limit exceeds real clock skew, and stops a client from moving
/// the clock arbitrarily far.
const CONTEXT_AHEAD_MS_MAX: u64 = 24 * 3600 * 1000;
/// Puts above this size or sibling count succeed, but log a warning.
const OBJECT_BYTES_WARN: usize = 5 << 20;
const SIBLINGS_WARN: usize = 25;
/// A context may not bring an object's version vector beyond this many actors. Only node restarts add actors to a genuine one.
const ACTORS_MAX: usize = 4_096;

/// The vnode of the key-value service.
#[derive(Debug)]
#[non_exhaustive]
pub struct KvVnode;

/// Configuration shared by all vnodes of the service.
#[derive(Debug, Copy, Default)]
pub struct VnodeConfig {
    #[doc(hidden)]
    #[deprecated(since = "0.1.5", note = "has no effect")]
    #[expect(deprecated, reason = "the field is released")]
    pub mutants: rondel_core::mutant::Mutants,
}

// A derived `Clone` would warn about the field's deprecated type.
impl Clone for VnodeConfig {
    fn clone(&self) -> Self {
        *self
    }
}

impl State for KvVnode {
    type Item = Object;
    const ENTRIES: u32 = 3;
    const OUTLINE: Option<fn(&Msg<Object>) -> Object> = Some(|object| outline::outline(object));

    fn merge(held: &Msg<Object>, incoming: &Msg<Object>) -> Merged<Object> {
        object::merge(held, incoming)
    }

    fn merge_encoded(held: &Msg<Object>, incoming: &Msg<Object>) -> Merged<Msg<Object>> {
        object::merge_encoded(held, incoming)
    }

    fn digest(key: &[u8], item: &Msg<Object>) -> Digest {
        object::digest(key, item)
    }

    fn issued(item: &Msg<Object>, actor: Actor) -> u64 {
        item.vector.get(actor)
    }

    fn has_request(item: &Msg<Object>, request: RequestId) -> bool {
        object::has_request(item, request)
    }

    fn entries(key: &[u8], item: &Msg<Object>, out: &mut Index) {
        index::entries(key, item, out);
        losers::entries(key, item, out);
        if let Some(after_ms) = object::settles_after(item) {
            out.settles_after(after_ms);
        }
    }

    fn has_same_entries(held: &Msg<Object>, new: &Msg<Object>) -> bool {
        object::is_plain(held) && object::is_plain(new)
    }

    fn family(key: &[u8]) -> usize {
        rondel_buckets::bucket_bytes(key)
    }

    fn settled(item: &Msg<Object>, now_ms: u64) -> Settled<Object> {
        object::settled(item, now_ms)
    }

    fn history(item: &Msg<Object>) -> Vec<Dot> {
        object::history(item)
    }

    fn forget(item: &Msg<Object>, history: &[Dot]) -> Option<Object> {
        object::forget(item, history)
    }
}

impl Vnode for KvVnode {
    const NAME: &'static str = SERVICE;
    const SHORT_HANDLERS: bool = true;
    const N_VALS_DECLARED_BY: Option<&'static str> = Some(SERVICE);
    type Config = VnodeConfig;

    fn open(_: &VnodeConfig, _: Partition) -> Result<Self, BoxError> {
        Ok(Self)
    }

    fn messages(on: &mut Registry<Self>) {
        on.on::<Put>().on::<PutWithoutEcho>().on::<LookAt>().scan::<List>().scan::<Whole>();
        restore::register(on);
        crate::touch::register(on);
    }

    fn position(key: &[u8]) -> Position {
        rondel_buckets::position(key)
    }
}

impl Handle<Put> for KvVnode {
    fn handle(&mut self, put: &Msg<Put>, ctx: &mut Ctx<'_, Object>) -> Result<PutReply, Refusal> {
        Self::put(put, true, ctx)
    }
}

impl KvVnode {
    /// Runs a put. Without `echoes_value`, a returned object lacks the new value if that is its only one.
    pub(crate) fn put(
        put: &ArchivedPut,
        echoes_value: bool,
        ctx: &mut Ctx<'_, Object>,
    ) -> Result<PutReply, Refusal> {
        let held = match ctx.held() {
            StoredItem::Absent => None,
            StoredItem::Item(item) => Some(item),
            StoredItem::Unreadable => return Err(Refusal::Unreadable),
        };

        // A delete without a context has read one, which may know more fences than this replica.
        let request = ctx.request_id();
        let fence = held.as_ref().and_then(|held| fence::finished_at(&held.vector, request));
        if fence.or(fence::finished_at(&put.context, request)).is_some() {
            let object = held.filter(|_| put.return_body);
            return Ok(object.map_or(PutReply::Done, |held| PutReply::Object(held.to_owned())));
        }

        let allow_mult = put.allow_mult;
        if let Err(refusal) = check_condition(put, held.as_ref(), ctx.unix_ms()) {
            return Ok(PutReply::Refused(refusal));
        }
        check_actors(put, held.as_ref())?;
        let dot = ctx.dot()?;
        if put.context.covers(dot) || held.as_ref().is_some_and(|held| held.vector.covers(dot)) {
            return Ok(PutReply::Refused(PutRefusal::ContextAhead));
        }
        let seen = bounded((&put.seen).into(), ctx.unix_ms());
        let hlc = ctx.request_hlc(seen, held.as_ref().map(object::latest).unwrap_or_default())?;
        let value = put.content.value.as_slice();
        let sibling = Sibling::without_value(dot, request, hlc, put.content.decode_head(), value);
        // With `allow_mult`, the siblings that the client has not seen stay. Dropping them would lose concurrent writes.
        let object =
            Object::written_without_values(held.as_ref(), &put.context, sibling, allow_mult, ctx.unix_ms());

        // Only the new dot is not among those held.
        let value_of = |dot| held.as_ref().and_then(|held| outline::value_at(held, dot)).unwrap_or(value);
        let values_bytes: usize = object.siblings.iter().map(|sibling| value_of(sibling.dot).len()).sum();
        if let Err(refusal) =
            check_limits(put, ctx.key(), object.bytes() + values_bytes, object.siblings.len())
        {
            return Ok(PutReply::Refused(refusal));
        }
        if !put.content.indexes.is_empty() {
            let siblings = object.siblings.iter().map(|sibling| &sibling.content);
            index::check_size(ctx.key(), siblings).map_err(Refusal::Because)?;
        }

        let encoded = outline::encode_with_values(&object, value_of);
        ctx.put_archived(&encoded);
        Ok(match &object.siblings[..] {
            _ if !put.return_body => PutReply::Done,
            [only] if only.dot == dot && !echoes_value => PutReply::Object(object),
            _ => PutReply::Object(encoded.to_owned()),
        })
    }
}

fn bounded(seen: Hlc, unix_ms: u64) -> Hlc {
    seen.min(Hlc(unix_ms.saturating_add(CONTEXT_AHEAD_MS_MAX).saturating_mul(1 << 16)))
}

fn check_condition(put: &ArchivedPut, held: Option<&Msg<Object>>, now_ms: u64) -> Result<(), PutRefusal> {
    let has_unseen_value = |held| {
        let siblings = ObjectView::of(held).heads(now_ms, put.allow_mult);
        siblings.iter().any(|sibling| !sibling.is_deleted() && !put.context.covers(sibling.dot))
    };
    match Condition::decode(&put.condition) {
        Condition::Absent if held.is_some_and(has_unseen_value) => Err(PutRefusal::MatchFound),
        // This replica may lag behind the quorum read, but must hold no write that the context lacks.
        Condition::Unchanged
            if held.is_some_and(|held| !fence::covers_writes(&put.context, &held.vector)) =>
        {
            Err(PutRefusal::Modified)
        }
        _ => Ok(()),
    }
}

/// Refuses a context that would bring the object beyond [`ACTORS_MAX`] actors. One that adds no actor always passes, so an
/// object beyond the limit can be replaced and deleted.
fn check_actors(put: &ArchivedPut, held: Option<&Msg<Object>>) -> Result<(), Refusal> {
    let known = held.map_or(0, |held| held.vector.count());
    if known + put.context.count() <= ACTORS_MAX {
        return Ok(());
    }
    let is_new = |index: &usize| held.is_none_or(|held| held.vector.get(put.context.entry(*index).0) == 0);
    let added = (0..put.context.count()).filter(is_new).count();
    if added > 0 && known + added > ACTORS_MAX {
        return Err(Refusal::Because(format!(
            "the context would give the object more than {ACTORS_MAX} actors: send back exactly what a read has given"
        )));
    }
    Ok(())
}

fn check_limits(put: &ArchivedPut, row: &[u8], bytes: usize, siblings: usize) -> Result<(), PutRefusal> {
    if bytes as u64 > put.object_bytes_max.to_native() {
        return Err(PutRefusal::TooLarge(bytes as u64));
    }
    if siblings as u64 > u64::from(put.siblings_max.to_native()) {
        return Err(PutRefusal::TooManySiblings);
    }
    if bytes > OBJECT_BYTES_WARN || siblings > SIBLINGS_WARN {
        let [bucket_type, bucket, key] = parts(row).unwrap_or_default();
        tracing::warn!(
            bucket_type = %bucket_type.escape_ascii(),
            bucket = %bucket.escape_ascii(),
            key = %key.escape_ascii(),
            bytes,
            siblings,
            "an object has grown large: resolve its siblings, or split its value"
        );
    }
    Ok(())
}

impl Scan<KvVnode> for List {
    fn row(query: &Msg<Self>, key: &[u8], item: &Msg<Object>) -> Option<()> {
        let wanted = key.starts_with(&query.prefix);
        let now_ms = query.now_ms.to_native();
        (wanted && !ObjectView::of(item).reads_as_deleted(now_ms, query.allow_mult)).then_some(())
    }
}
