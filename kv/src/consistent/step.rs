//! The operation that a transaction runs at the coordinator of each of its keys.

use super::{
    ConsistentObject,
    write::{ConditionFailure, Expected, Version},
};
use crate::content::Content;
use rondel_core::{
    causal::{Dot, Hlc},
    message,
    proto::{Msg, Wire, id::RequestId},
    register::{Alter, Draft},
    vnode::Refusal,
    wire,
};

/// A conditional put, delete or check. A failed condition cancels the transaction.
#[message(id = 3, reply = StepReply, released = none)]
pub(super) struct ConsistentStep {
    pub(super) expected: Expected,
    pub(super) must_exist: bool,
    /// A tombstone for a delete, and `None` for a check.
    pub(super) content: Option<Content>,
    pub(super) ttl_ms: Option<u64>,
    pub(super) request: RequestId,
}

/// The outcome of a [`ConsistentStep`].
#[wire(released = none)]
pub(super) enum StepReply {
    /// The key gets a value with this version.
    Written(Dot, Hlc),
    Deleted,
    /// The step is a check, or the key has no value to delete.
    Unchanged,
    Failed(ConditionFailure),
}

impl Alter<ConsistentObject> for ConsistentStep {
    fn alter(step: &Msg<Self>, draft: &mut Draft<'_, ConsistentObject>) -> Result<StepReply, Refusal> {
        let current = draft.value().map(|held| Version::of(&held.sibling));
        let missing = (step.must_exist && current.is_none()).then_some(ConditionFailure::NotFound);
        if let Some(failure) = Expected::decode(&step.expected).failure(current).or(missing) {
            draft.cancel();
            return Ok(StepReply::Failed(failure));
        }

        let Self { content, ttl_ms, request, .. } = step.to_owned();
        match content {
            Some(content) if !content.tombstone => {
                let object = ConsistentObject::written(draft, request, content, ttl_ms);
                draft.set(&object);
                Ok(StepReply::Written(object.sibling.dot, object.sibling.hlc))
            }
            Some(_) if current.is_some() => {
                draft.delete();
                Ok(StepReply::Deleted)
            }
            _ => Ok(StepReply::Unchanged),
        }
    }
}
