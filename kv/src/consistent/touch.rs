//! Touches in consistent buckets: one atomic write of the same value with a new time to live.

use super::ConsistentObject;
use crate::{Client, Content};
use rondel_buckets::Props;
use rondel_core::{
    message,
    proto::Msg,
    register::{Alter, Draft, RegisterError},
    request::RequestError,
    vnode::Refusal,
};
use std::time::Duration;

/// Restarts a value's time to live, and replies whether the key had a value.
#[message(id = 4, reply = bool, released = none)]
pub(super) struct ConsistentTouch {
    ttl_ms: u64,
}

impl Client {
    pub(crate) async fn touch_consistent(
        &self,
        row: &[u8],
        props: &Props,
        ttl: Duration,
        timeout: Option<Duration>,
    ) -> Result<bool, RequestError> {
        let touch = ConsistentTouch { ttl_ms: ttl.as_secs().saturating_mul(1_000) };
        self.registers_for(props, timeout)?
            .alter(row, &touch)
            .await
            .map_err(RegisterError::into_request_error)
    }

    /// Keeps the earlier attempts of a touch that has found no value from touching a later one.
    pub(crate) async fn fence_touch(
        &self,
        row: &[u8],
        props: &Props,
        timeout: Duration,
    ) -> Result<(), RequestError> {
        self.registers_for(props, Some(timeout))?.fence(row).await.map_err(RegisterError::into_request_error)
    }
}

impl Alter<ConsistentObject> for ConsistentTouch {
    fn alter(touch: &Msg<Self>, draft: &mut Draft<'_, ConsistentObject>) -> Result<bool, Refusal> {
        let Some(held) = draft.value().map(|held| held.to_owned().sibling) else { return Ok(false) };
        let ttl_ms = touch.ttl_ms.to_native();
        let content = Content { expires_at_ms: Some(draft.unix_ms().saturating_add(ttl_ms)), ..held.content };

        // The request id stays, so that a retry of the value's put is still recognized.
        let object = ConsistentObject::written(draft, held.request, content, Some(ttl_ms));
        draft.set(&object);
        Ok(true)
    }
}
