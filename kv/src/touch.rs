//! Touches: writes that give a value a new expiry time, and must not win against a concurrent put or delete.
//!
//! A touched sibling has a new dot and timestamp, so that replication and backups treat it as a write. Readers order it by
//! the timestamp of the original write, which its request id carries. Otherwise a touch would bring back a session that
//! another node has just deleted. An update that keeps the expiry time says so in its request id too, and a concurrent touch
//! then applies to the updated value. Otherwise the update would write the old expiry time back.

#[cfg(test)]
mod model;

use crate::{
    Client, Content, GetOptions, KvVnode, PutError, Writes, fence,
    losers::without_losers,
    object::{self, ArchivedObject, ArchivedSibling, Object, Sibling},
    outline::{encode_with_values, outline, value_at},
    put::read_failed,
    view::ObjectView,
};
use rondel_buckets::{Bucket, Located};
use rondel_core::{
    causal::{Dot, Entries as _, Hlc},
    message,
    proto::{Msg, Wire, id::RequestId},
    request::{Options, RequestError, RequestOrigin, keep_row_memory},
    vnode::{Ctx, Handle, Merged, Refusal, Registry, StoredItem},
};
use std::time::Duration;

/// The top 16 bits of the request id of a put that [keeps the expiry time](keeping_expiry).
const KEEPS_EXPIRY: u128 = 0xFFFE;

/// Sets the expiry time of the newest value that was read, and replies whether the key has a value.
/// Coordinated: sent with `update`.
#[message(id = 6, reply = bool, write, released = none)]
struct Touch {
    /// The result of a quorum read. The coordinator's replica may be stale, or hold a late attempt of a finished put.
    read: Object,
    expires_at_ms: Option<u64>,
    allow_mult: bool,
}

/// A [`Touch`] of the object with this digest, which spares the network a large value. Replies `None`, and changes nothing,
/// if the coordinator holds another object.
#[message(id = 7, reply = Option<bool>, write, released = none)]
struct TouchHeld {
    digest: u64,
    expires_at_ms: Option<u64>,
    allow_mult: bool,
}

/// What a touch sets, and the rule of its bucket.
#[derive(Clone, Copy)]
struct Renewal {
    expires_at_ms: Option<u64>,
    allow_mult: bool,
}

impl Client {
    /// Makes an object expire `ttl` from now. Returns `false` if the key has no value, or its newest sibling is deleted.
    /// Older siblings keep their expiry times. Pre-commit hooks can refuse a touch, but not change the value.
    ///
    /// # Errors
    /// [`PutError`]. A retry is safe.
    pub async fn touch(
        &self,
        bucket: &Bucket,
        key: &[u8],
        ttl: Duration,
        writes: Writes,
    ) -> Result<bool, PutError> {
        // An earlier release would take a touched value for the newest.
        if let Some(member) = self.service.member_without::<Touch>() {
            let why = format!("{member} can't refresh a TTL: finish the rolling upgrade first");
            return Err(RequestError::Refused(why).into());
        }
        let Located { row, props, .. } = self.buckets.locate(bucket, key)?;
        let deadline = self.deadline(writes.timeout);

        let origin = RequestOrigin::current();
        let mut needs_value =
            !props.precommit.is_empty() || self.service.member_without::<TouchHeld>().is_some();
        let was_found = loop {
            let writes = Writes { timeout: Some(self.left(deadline)), ..writes };
            // The update may carry the object that was read.
            match keep_row_memory(self.try_touch((bucket, key), ttl, writes, &origin, needs_value)).await? {
                Some(was_found) => break was_found,
                None => needs_value = true,
            }
        };

        if let Some((call, _)) = origin.attempt().filter(|(_, number)| number.get() > 1) {
            if props.is_consistent() && !was_found {
                self.fence_touch(&row, &props, self.left(deadline)).await?;
            } else if !props.is_consistent() {
                self.fence_retry(&origin, (bucket, key), call, writes, deadline).await?;
            }
        }
        Ok(was_found)
    }

    /// Returns `None` if the coordinator's replica differs from what was read, which only a touch without the value minds.
    async fn try_touch(
        &self,
        (bucket, key): (&Bucket, &[u8]),
        ttl: Duration,
        writes: Writes,
        origin: &RequestOrigin,
        needs_value: bool,
    ) -> Result<Option<bool>, PutError> {
        let Located { row, props, .. } = self.buckets.locate(bucket, key)?;
        let deadline = self.deadline(writes.timeout);

        let Writes { timeout, strict, .. } = writes;
        let options = GetOptions { timeout, strict, head: !needs_value, ..GetOptions::default() };
        let (found, read) = if props.is_consistent() {
            (self.get(bucket, key, options).await.map_err(read_failed)?, None)
        } else {
            let read = self.read(bucket, key, &options).await.map_err(read_failed)?;
            (read.fetched(!needs_value), Some(read))
        };
        let newest = found.and_then(|found| found.siblings.into_iter().next());
        let Some(newest) = newest.filter(|newest| !newest.is_deleted()) else { return Ok(Some(false)) };

        let mut content = Content { expires_at_ms: None, ..newest.content };
        self.set_expiry(&mut content, Some(ttl));
        let expires_at_ms = content.expires_at_ms;
        self.run_pre_commit(&props, bucket, key, content).await.map_err(RequestError::Refused)?;

        let writes = Writes { timeout: Some(self.left(deadline)), ..writes };
        let is_outline = read.as_ref().is_some_and(|read| read.is_outline);
        let Some(read) = read.and_then(|read| read.object().cloned()) else {
            return Ok(Some(self.touch_consistent(&row, &props, ttl, writes.timeout).await?));
        };

        // The client may have repeated this touch elsewhere, and gone on. So it counts as earlier than what has overtaken it.
        let is_fenced =
            origin.attempt().is_some_and(|(call, _)| fence::finished_at(&read.vector, call).is_some());
        let mut with_own_expiry = read.siblings.iter().filter(|it| it.request().0 >> 112 != KEEPS_EXPIRY);
        if is_fenced || with_own_expiry.any(|sibling| origin.precedes(&self.env, sibling.hlc())) {
            return Ok(Some(true));
        }

        let allow_mult = props.keeps_siblings();
        let options = Options { retry_elsewhere: true, ..writes.of_core(&props)? };
        let reply = if is_outline {
            let touch = TouchHeld { digest: object::digest(&row, &read).0, expires_at_ms, allow_mult };
            let request = self.service.update(row, touch).options(options).stamped_on_arrival();
            if props.is_moving() { request.by_first_owner() } else { request }.await
        } else {
            let touch = Touch { read: read.to_owned(), expires_at_ms, allow_mult };
            drop(read);
            let request = self.service.update(row, touch).options(options).stamped_on_arrival();
            if props.is_moving() { request.by_first_owner() } else { request }.await.map(Some)
        };
        match reply {
            Err(RequestError::Repeated) => Ok(Some(true)),
            reply => Ok(reply?),
        }
    }
}

pub(crate) fn register(on: &mut Registry<KvVnode>) {
    on.on::<Touch>().on::<TouchHeld>();
}

impl Handle<Touch> for KvVnode {
    fn handle(&mut self, touch: &Msg<Touch>, ctx: &mut Ctx<'_, Object>) -> Result<bool, Refusal> {
        let held = held_object(ctx)?;
        let renewal =
            Renewal { expires_at_ms: Wire::decode(&touch.expires_at_ms), allow_mult: touch.allow_mult };
        renewal.write(&touch.read, held.as_ref(), ctx)
    }
}

impl Handle<TouchHeld> for KvVnode {
    fn handle(&mut self, touch: &Msg<TouchHeld>, ctx: &mut Ctx<'_, Object>) -> Result<Option<bool>, Refusal> {
        let TouchHeld { digest, expires_at_ms, allow_mult } = touch.to_owned();
        let held = held_object(ctx)?.filter(|held| object::digest(ctx.key(), held).0 == digest);
        held.map(|held| Renewal { expires_at_ms, allow_mult }.write(&held, Some(&held), ctx)).transpose()
    }
}

fn held_object(ctx: &Ctx<'_, Object>) -> Result<Option<Msg<Object>>, Refusal> {
    match ctx.held() {
        StoredItem::Absent => Ok(None),
        StoredItem::Item(held) => Ok(Some(held)),
        StoredItem::Unreadable => Err(Refusal::Unreadable),
    }
}

impl Renewal {
    /// Stores the touched object, and returns whether the key has a value.
    fn write(
        self,
        read: &ArchivedObject,
        held: Option<&Msg<Object>>,
        ctx: &mut Ctx<'_, Object>,
    ) -> Result<bool, Refusal> {
        let seen = read.siblings.iter().map(ArchivedSibling::hlc).max().unwrap_or_default();
        let hlc = ctx.request_hlc(seen, held.map(object::latest).unwrap_or_default())?;
        let dot = ctx.dot()?;

        let object = self.apply(read, held, ctx.unix_ms(), hlc, dot)?;
        if let Some(object) = &object {
            ctx.put_archived(object);
        }
        Ok(object.is_some())
    }

    /// Returns the touched object, or `None` if its newest sibling is deleted. `hlc` is later than all that was read.
    ///
    /// The touched value joins the other siblings, and [`ObjectView`] decides among them as it would after a merge. So a
    /// touch with an old timestamp replaces no later touch, put or delete.
    fn apply(
        self,
        whole_read: &ArchivedObject,
        whole_held: Option<&Msg<Object>>,
        now_ms: u64,
        hlc: Hlc,
        dot: Dot,
    ) -> Result<Option<Msg<Object>>, Refusal> {
        // Each step below copies its object, so they work on outlines.
        let read = Msg::new(&outline(whole_read));
        let held = whole_held.map(|held| Msg::new(&outline(held)));

        let newest = ObjectView::of(&read).siblings(now_ms, false).pop();
        let Some(value) = newest.filter(|newest| !newest.is_deleted()) else { return Ok(None) };

        let current = held.map_or_else(|| read.clone(), |held| merged(held, read.clone()));
        let mut object = current.to_owned();
        if object.vector.covers(dot) {
            return Err(Refusal::Because("the object covers dots that have not been issued".into()));
        }

        // Older copies of the value would expire before it, and then look like concurrent deletes.
        let timeless = |content: &Content| Content { expires_at_ms: None, ..content.clone() };
        let is_older_copy = |sibling: &Sibling| {
            sibling.dot == value.dot
                || (sibling.hlc <= value.hlc && timeless(&sibling.content) == timeless(&value.content))
        };
        let view = ObjectView::of(&read);
        let deleted = read.siblings.iter().filter(|sibling| view.is_deleted(sibling, now_ms));
        let deleted: Vec<Dot> = deleted.map(ArchivedSibling::dot).collect();
        object.siblings.retain(|sibling| !is_older_copy(sibling) && !deleted.contains(&sibling.dot));

        let modified = value.modified();
        let content = Content { expires_at_ms: self.expires_at_ms, ..value.content };
        object.vector.add(dot);
        let touched_value = value_at(whole_read, value.dot).expect("the newest sibling is among those read");
        let touched = Sibling::without_value(dot, RequestId(0), hlc, content, touched_value);
        object.siblings.push(modified_at(touched, modified));
        object.siblings.sort_unstable_by_key(|sibling| sibling.dot);

        let object = Msg::new(&object);
        if ObjectView::of(&object).reads_as_deleted(now_ms, false) {
            return Ok(None);
        }

        // Only the new dot is neither held nor read.
        let stored_value = |dot| value_at(whole_read, dot).or_else(|| value_at(whole_held?, dot));
        let value_of = |dot| stored_value(dot).unwrap_or(touched_value);
        Ok(Some(encode_with_values(&without_losers(&object, self.allow_mult), value_of)))
    }
}

/// Marks a sibling as the touched copy of a write with the timestamp `modified`.
pub(crate) fn modified_at(sibling: Sibling, modified: Hlc) -> Sibling {
    Sibling { request: RequestId(marker(sibling.content_hash) | u128::from(modified.0)), ..sibling }
}

/// Returns the timestamp of the write that made a touched sibling's value, or `None` for any other sibling.
pub(crate) fn original_timestamp(request: RequestId, content_hash: [u8; 16], hlc: Hlc) -> Option<Hlc> {
    let original = u64::try_from(request.0 ^ marker(content_hash)).ok()?;
    Some(Hlc(original).min(hlc))
}

/// The upper half of a touched sibling's request id. Another write has it with a chance of 1 in 2^64.
fn marker(content_hash: [u8; 16]) -> u128 {
    u128::from_le_bytes(content_hash) << 64
}

/// Returns the request id of a put that writes back the expiry time that its client has read. `seen` is the latest
/// timestamp of that read. The id holds [`KEEPS_EXPIRY`], the milliseconds of `seen`, and the [`call_hash`].
pub(crate) fn keeping_expiry(request: RequestId, seen: Hlc) -> RequestId {
    if object::is_nameless(request) {
        return request;
    }
    RequestId((KEEPS_EXPIRY << 112) | (u128::from(seen.0 >> 16) << 64) | u128::from(call_hash(request)))
}

/// Returns 64 bits that identify a call, and that [`keeping_expiry`] preserves.
pub(crate) fn call_hash(request: RequestId) -> u64 {
    let bytes = request.0.to_le_bytes();
    let first = |bytes: &[u8]| u64::from_le_bytes(*bytes.first_chunk().expect("ids and hashes are longer"));
    if request.0 >> 112 == KEEPS_EXPIRY { first(&bytes) } else { first(blake3::hash(&bytes).as_bytes()) }
}

/// Whether `sibling` is a touch whose expiry time holds for the value that `request` wrote: that put keeps the expiry
/// time, and has read nothing later than the touch.
pub(crate) fn applies_to(sibling: &ArchivedSibling, request: RequestId) -> bool {
    let seen_ms = (request.0 >> 64) & 0xFFFF_FFFF_FFFF;
    request.0 >> 112 == KEEPS_EXPIRY && sibling.is_touched() && u128::from(sibling.hlc().0 >> 16) >= seen_ms
}

fn merged(held: Msg<Object>, incoming: Msg<Object>) -> Msg<Object> {
    match object::merge_encoded(&held, &incoming) {
        Merged::Held => held,
        Merged::Incoming => incoming,
        Merged::Both(both) => both,
    }
}
