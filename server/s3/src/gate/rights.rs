//! The rights that a request has used. A transfer can outlast them, so it checks them again as it proceeds.

use super::{Action, Caller, Gate, Resource};
use crate::policy::Context;
use futures_util::future::BoxFuture;
use parking_lot::{Mutex, MutexGuard};
use rondel_access::Denied;
use rondel_s3::Bucket;
use rondel_server::admission::Permit;
use std::sync::Arc;

/// What the gate has decided for one request. Cheap to clone.
#[derive(Debug, Clone, Default)]
pub(super) struct Decisions(Arc<Mutex<Record>>);

#[derive(Debug, Default)]
struct Record {
    allowed: Vec<ObjectRight>,
    has_denial: bool,
}

#[derive(Debug, Clone)]
struct ObjectRight {
    bucket: Arc<Bucket>,
    action: Action,
    key: String,
    is_public: bool,
    context: Context,
}

impl Decisions {
    pub(super) fn allow(
        &self,
        bucket: &Arc<Bucket>,
        action: Action,
        resource: Resource<'_>,
        context: &Context,
    ) {
        // Only operations on objects transfer data.
        if let Resource::Object { key, is_public } = resource {
            let right = ObjectRight {
                bucket: Arc::clone(bucket),
                action,
                key: key.to_owned(),
                is_public,
                context: context.clone(),
            };
            self.record().allowed.push(right);
        }
    }

    pub(super) fn deny(&self) {
        self.record().has_denial = true;
    }

    fn record(&self) -> MutexGuard<'_, Record> {
        self.0.lock()
    }
}

impl Caller {
    /// Whether the gate has audited a denial of this request.
    pub(crate) fn was_denied(&self) -> bool {
        self.decisions.record().has_denial
    }
}

impl Gate {
    /// Returns the permit that holds while a caller keeps its access key and the rights that it has used.
    pub(crate) fn permit(&self, caller: &Caller) -> Arc<dyn Permit> {
        Arc::new(CallerPermit { gate: self.clone(), caller: caller.clone() })
    }

    async fn reauthorize(&self, caller: &Caller) -> Result<(), Denied> {
        if let Some(key_id) = &caller.key_id
            && self.log_in(caller, key_id).map(|(_, user_id)| user_id) != caller.user_id
        {
            self.audit_failed_login(&caller.who, Some(key_id));
            return Err(Denied::NeedsLogin);
        }

        let allowed = caller.decisions.record().allowed.clone();
        for ObjectRight { bucket, action, key, is_public, context } in allowed {
            let caller = &Caller { context, ..caller.clone() };
            // While the bucket's register is unavailable, its policy can't change either.
            let current =
                self.store.bucket(&bucket.name).await.ok().filter(|current| current.id == bucket.id);
            let bucket = current.unwrap_or(bucket);
            if !self.allows(caller, &bucket, action, Resource::Object { key: &key, is_public }) {
                self.deny(caller, action, &bucket.name);
                let on = format!("s3/{}", bucket.name);
                return Err(Denied::Lacks {
                    user: caller.who.to_string(),
                    permission: action.permission(),
                    on,
                });
            }
        }
        Ok(())
    }
}

struct CallerPermit {
    gate: Gate,
    caller: Caller,
}

impl Permit for CallerPermit {
    fn check(&self) -> BoxFuture<'_, Result<(), Denied>> {
        Box::pin(self.gate.reauthorize(&self.caller))
    }
}
