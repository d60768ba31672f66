//! The second schema of heads, and its message. Its types must never change.
//!
//! A head without a current record or confirmations is stored in this schema, and nodes send this message until the cluster
//! state has format 11. The message gives no head either of them.

use super::{Authority, Command, Garbage, Outbox, Page, Recall, Subscription, command, command::Reply};
use crate::{EventKind, ReplicationRule, Upload, Version};
use rondel_core::{
    message,
    proto::Msg,
    register::{Alter, Draft},
    vnode::Refusal,
    wire,
};

#[wire(released = none)]
pub(crate) struct Head {
    versions: Vec<Version>,
    uploads: Vec<Upload>,
    garbage: Vec<Garbage>,
    pages: Vec<Page>,
    outbox: Outbox,
}

#[message(id = 3, reply = Reply, released = none)]
pub(super) struct Execute {
    pub(super) command: Command,
    pub(super) context: Context,
    pub(super) recalls: Vec<Recall>,
    pub(super) nonce: u64,
}

#[wire(released = none)]
#[derive(PartialEq, Eq, Default)]
pub(super) struct Context {
    clock_ms: u64,
    authority: Authority,
    replication: Vec<ReplicationRule>,
    subscriptions: Vec<Subscription>,
    created_by: EventKind,
    principal: String,
    source_ip: String,
}

impl Alter<super::Head> for Execute {
    fn alter(message: &Msg<Self>, draft: &mut Draft<'_, super::Head>) -> Result<Reply, Refusal> {
        let Self { command, context, recalls, nonce } = message.to_owned();
        let Context { clock_ms, authority, replication, subscriptions, created_by, principal, source_ip } =
            context;
        let context = super::Context {
            clock_ms,
            authority,
            replication,
            subscriptions,
            created_by,
            principal,
            source_ip,
            ..super::Context::default()
        };

        let head = draft.value().map(Msg::to_owned).unwrap_or_default();
        command::Execute { command, context, recalls, nonce }.run(head, draft, false)
    }
}

impl From<command::Execute> for Execute {
    fn from(command::Execute { command, context, recalls, nonce }: command::Execute) -> Self {
        let super::Context {
            clock_ms,
            authority,
            replication,
            subscriptions,
            created_by,
            principal,
            source_ip,
            ..
        } = context;
        let context =
            Context { clock_ms, authority, replication, subscriptions, created_by, principal, source_ip };
        Self { command, context, recalls, nonce }
    }
}

impl super::Head {
    pub(super) fn fits_second_schema(&self) -> bool {
        self.record.is_none() && self.confirmations == <_>::default() && self.deleted_bucket.is_none()
    }

    pub(super) fn to_second_schema(&self) -> Option<Head> {
        self.fits_second_schema().then(|| {
            let Self { versions, uploads, garbage, pages, outbox, .. } = self.clone();
            Head { versions, uploads, garbage, pages, outbox }
        })
    }
}

impl From<Head> for super::Head {
    fn from(Head { versions, uploads, garbage, pages, outbox }: Head) -> Self {
        Self { versions, uploads, garbage, pages, outbox, ..Self::default() }
    }
}
