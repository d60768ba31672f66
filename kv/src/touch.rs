//! Touches: writes that give a value a new expiry time, and must not win against a concurrent put or delete.
//!
//! A touched sibling has a new dot and timestamp, so that replication and backups treat it as a write. Readers order it by
//! the timestamp of the original write, which its request id carries (docs/internals/version-vectors.md).

#[cfg(test)]
mod model;

use crate::{
    Client, Content, Fetched, GetOptions, KvVnode, PutError, Writes,
    object::{self, Object, Sibling},
    put::read_failed,
};
use rondel_buckets::{Bucket, Located};
use rondel_core::{
    causal::{Dot, Entries as _, Hlc},
    message,
    proto::{Msg, id::RequestId},
    request::{Options, RequestError},
    vnode::{Ctx, Handle, Merged, Refusal, Registry, StoredItem},
};
use std::time::Duration;

/// Sets the expiry time of a key's values, and replies whether it had any. Coordinated: sent with `update`.
#[message(id = 6, reply = bool, write, released = none)]
struct Touch {
    /// The result of a quorum read, since the coordinator's replica may be stale.
    read: Object,
    expires_at_ms: Option<u64>,
    allow_mult: bool,
}

impl Client {
    /// Makes an object expire `ttl` from now. Returns `false` if the key has no value, or its newest sibling is deleted.
    /// Pre-commit hooks can refuse a touch, but not change the value.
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

        let options = GetOptions { timeout: writes.timeout, strict: writes.strict, ..GetOptions::default() };
        let (found, read) = if props.is_consistent() {
            (self.get(bucket, key, options).await.map_err(read_failed)?, None)
        } else {
            let read = self.read(bucket, key, &options).await.map_err(read_failed)?;
            (read.fetched(false), read.object().map(Msg::to_owned))
        };
        let newest = found.and_then(|found| found.siblings.into_iter().next());
        let Some(newest) = newest.filter(|newest| !newest.is_deleted()) else { return Ok(false) };

        let mut content = Content { expires_at_ms: None, ..newest.content };
        self.set_expiry(&mut content, Some(ttl));
        let expires_at_ms = content.expires_at_ms;
        self.run_pre_commit(&props, bucket, key, content).await.map_err(RequestError::Refused)?;

        let writes = Writes { timeout: Some(self.left(deadline)), ..writes };
        let Some(read) = read else {
            return Ok(self.touch_consistent(&row, &props, ttl, writes.timeout).await?);
        };
        let touch = Touch { read, expires_at_ms, allow_mult: props.keeps_siblings() };
        match self
            .service
            .update(row, touch)
            .options(Options { retry_elsewhere: true, ..writes.of_core(&props)? })
            .await
        {
            Err(RequestError::Repeated) => Ok(true),
            reply => Ok(reply?),
        }
    }
}

pub(crate) fn register(on: &mut Registry<KvVnode>) {
    on.on::<Touch>();
}

impl Handle<Touch> for KvVnode {
    fn handle(&mut self, touch: &Msg<Touch>, ctx: &mut Ctx<'_, Object>) -> Result<bool, Refusal> {
        let touch = touch.to_owned();
        let read = Msg::new(&touch.read);
        let current = match ctx.held() {
            StoredItem::Absent => read,
            StoredItem::Item(held) => merged(held, read),
            StoredItem::Unreadable => return Err(Refusal::Unreadable),
        };

        let hlc = ctx.hlc(object::latest(&current));
        let object = touch.apply(&current, ctx.unix_ms(), hlc, || ctx.dot())?;
        if let Some(object) = &object {
            ctx.put(object);
        }
        Ok(object.is_some())
    }
}

impl Touch {
    /// Returns the touched object, or `None` if its newest sibling is deleted.
    fn apply(
        &self,
        current: &Msg<Object>,
        now_ms: u64,
        hlc: Hlc,
        mut next_dot: impl FnMut() -> Result<Dot, Refusal>,
    ) -> Result<Option<Object>, Refusal> {
        let visible = Fetched::of(current, now_ms, self.allow_mult, false).siblings;
        if visible.first().is_none_or(Sibling::is_deleted) {
            return Ok(None);
        }

        let mut object = Object { vector: current.vector.to_vector(), siblings: Vec::new() };
        for value in visible.into_iter().filter(|sibling| !sibling.is_deleted()) {
            let dot = next_dot()?;
            if object.vector.covers(dot) {
                return Err(Refusal::Because("the object covers dots that have not been issued".into()));
            }
            object.vector.add(dot);

            let modified = value.modified();
            let content = Content { expires_at_ms: self.expires_at_ms, ..value.content };
            let sibling = Sibling::new(dot, RequestId(0), hlc, content);
            object
                .siblings
                .push(Sibling { request: RequestId(marker(&sibling) | u128::from(modified.0)), ..sibling });
        }
        Ok(Some(object))
    }
}

/// Returns the timestamp of the write that made a touched sibling's value, or `None` for any other sibling.
pub(crate) fn original_timestamp(sibling: &Sibling) -> Option<Hlc> {
    let original = u64::try_from(sibling.request.0 ^ marker(sibling)).ok()?;
    Some(Hlc(original).min(sibling.hlc))
}

/// Keeps only the latest of concurrent touches of one value. `siblings` are sorted, newest first.
pub(crate) fn drop_earlier_touches(siblings: &mut Vec<Sibling>) {
    let timeless = |sibling: &Sibling| Content { expires_at_ms: None, ..sibling.content.clone() }.hash();
    let mut seen = std::collections::BTreeSet::new();
    if siblings.len() > 1 {
        siblings.retain(|sibling| {
            original_timestamp(sibling).is_none_or(|original| seen.insert((original, timeless(sibling))))
        });
    }
}

/// The upper half of a touched sibling's request id. Another write has it with a chance of 1 in 2^64.
fn marker(sibling: &Sibling) -> u128 {
    u128::from_le_bytes(sibling.content_hash) << 64
}

fn merged(held: Msg<Object>, incoming: Msg<Object>) -> Msg<Object> {
    match object::merge(&held, &incoming) {
        Merged::Held => held,
        Merged::Incoming => incoming,
        Merged::Both(both) => Msg::new(&both),
    }
}
