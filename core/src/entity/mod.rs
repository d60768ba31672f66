//! Entities: durable objects with a key, which run one call at a time (docs/building/entities.md).
//!
//! ```
//! use rondel_core::prelude::*;
//! use std::time::Duration;
//!
//! #[wire]
//! #[derive(Default)]
//! struct Seat {
//!     holder: Option<String>,
//! }
//!
//! #[entity("seats")]
//! impl Seat {
//!     #[call(1)]
//!     fn reserve(&mut self, name: String, cx: &mut Turn<Self>) -> Result<(), String> {
//!         if let Some(holder) = self.holder.replace(name) {
//!             return Err(holder);
//!         }
//!         cx.wake_in(Duration::from_secs(600));
//!         Ok(())
//!     }
//!
//!     #[wake]
//!     fn expire(&mut self, cx: &mut Turn<Self>) {
//!         cx.delete();
//!     }
//! }
//!
//! async fn reserve(node: &Cluster) -> Result<bool, EntityError> {
//!     Ok(node.entities::<Seat>().reserve("12a", "ada".into()).await?.is_ok())
//! }
//! ```
//!
//! Add the type to every node with [`Builder::entity`]. Each entity is a [register](crate::register), so it is
//! unavailable without a majority of its replicas. The protocol is in docs/internals/consensus.md.

pub(crate) mod backlog;
pub(crate) mod backup;
mod cycles;
mod definition;
mod error;
mod handle;
mod host;
mod instance;
mod mailbox;
mod message;
pub(crate) mod operator;
mod outbox;
mod record;
mod record_v1;
mod replies;
mod route;
mod service;
mod shard;
mod states;
mod timer;
mod turn;
mod waking;

pub use backlog::{EntityBacklog, MissingMethod};
pub use definition::Entity;
#[doc(hidden)]
pub use definition::{MethodFuture, Methods, PlainReply, ReplyProbe};
pub use error::EntityError;
pub use handle::{Call, Entities, EntityRead};
pub(crate) use host::serve;
pub(crate) use message::REQUEST;
pub use operator::{PendingWork, WorkKind};
pub(crate) use replies::REPLY_PAGES;
pub(crate) use states::versioned;
pub use states::{EntityScan, EntityStates};
pub use turn::{Recipient, Turn};

use crate::{
    lease::{LeaseError, TTL_RANGE},
    node::{Builder, Role},
};
use definition::EntityKind;
use host::EntityHost;
use std::{sync::Arc, time::Duration};

/// The maximum size of an encoded state.
pub const STATE_BYTES_MAX: usize = 256 << 10;
/// The maximum size of a call's encoded arguments, and of its reply.
pub const CALL_BYTES_MAX: usize = 1 << 20;
/// The maximum length of a key. The entities that it exchanges sends with store it too.
pub const KEY_BYTES_MAX: usize = 1 << 10;

impl Builder {
    /// Adds a type of [entities](mod@crate::entity).
    #[must_use]
    pub fn entity<E: Entity>(mut self) -> Self {
        let kind = EntityKind::of::<E>(self.env());
        self.context_or_default::<EntityHost>().kinds.push(Arc::new(kind));

        if !self.has_service(REPLY_PAGES) {
            self = self.register::<replies::ReplyPage>();
        }
        self.leases()
            .with(service::of::<E>)
            .worker_as(Role::Plain, E::NAME, |node| waking::run(node, E::NAME))
    }

    /// Sets how long this node's entities are unavailable after it has crashed. With a short lease, a brief overload or
    /// pause is enough for the node to drop its instances. Default: 10 s.
    ///
    /// # Panics
    /// Unless `ttl` is between 1 s and 24 h.
    #[must_use]
    pub fn entity_lease(mut self, ttl: Duration) -> Self {
        assert!(TTL_RANGE.contains(&ttl), "{}", LeaseError::InvalidTtl(ttl));
        self.context_or_default::<EntityHost>().lease_ttl = ttl;
        self
    }

    /// Bounds the memory of this node's instances, without that of their [live state](Turn::live). Near the bound, the node
    /// drops the instances that have been idle for the longest time. Default: 256 MiB.
    #[must_use]
    pub fn entity_memory(mut self, bytes: usize) -> Self {
        self.context_or_default::<EntityHost>().memory_bytes_max = bytes;
        self
    }
}

fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}
