//! Virtual nodes (vnodes): the interface that applications implement, and the runtime behind it.
//!
//! A [`Vnode`] serves one partition of a service on one node, and handles its messages ([`Handle`]). It keeps its data in one
//! of three ways:
//!
//! | the vnode implements | its data is | core provides |
//! |---|---|---|
//! | [`Handoff`] | in its own fields, or in a [directory](DurableState) | handoff, splits, and optionally replicas with hinted handoff |
//! | [`State`] | in core's rows, one item for each key | storage, quorums, handoff and repair; a [table](mod@crate::table) is the short form |
//! | [`Stateless`] | nowhere, or a cache | routing |
//!
//! Any vnode can have [events](Lifecycle), [reply later](Later), and take [commands for its
//! partition](crate::request::PartitionCommand). The [front page](crate) has an example with `#[vnode]`.
//!
//! The vnode master routes each request to the lane, a thread or task, that runs its vnode.

pub(crate) mod acceptors;
pub(crate) mod boundary;
pub(crate) mod ctx;
pub(crate) mod deferred;
pub(crate) mod delta;
mod effects;
pub(crate) mod entries;
pub(crate) mod fence;
pub(crate) mod fetch;
pub(crate) mod garbage;
pub(crate) mod handle;
pub(crate) mod index_upkeep;
pub(crate) mod lane;
mod ledger;
mod lifecycle;
pub(crate) mod load;
pub(crate) mod marks;
pub(crate) mod master;
pub(crate) mod missed;
pub(crate) mod notify;
pub(crate) mod schema;
pub(crate) mod service;
mod state;
pub(crate) mod stateful;
pub(crate) mod time;
mod work;

pub use crate::later::Later;
pub use ctx::Ctx;
pub(crate) use ctx::{Absorbed, DotSource};
pub use deferred::DeferredReply;
pub use delta::DeltaState;
pub use entries::Index;
pub use handle::{BoxError, Handle, Refusal, Registry, Scan, Storage, Vnode};
pub(crate) use handle::{CONTROL, Listed, run_handler, service_code};
pub(crate) use ledger::{HintLedger, SlotOf};
pub use lifecycle::{CloseReason, Lifecycle, StateOrigin, VnodeEvent};
pub(crate) use missed::{MissedWrites, StalenessReport};
pub use schema::layouts::Layouts;
pub(crate) use service::ErasedService;
pub use state::{Digest, Merged, Settled, State, Stateless, StoredItem};
pub use stateful::{DurableState, ExportPage, Handoff};
pub(crate) use time::{clock::NodeClock, uptime::Uptime};
pub(crate) use work::{
    marks::ReplicaReport,
    register::{RegisterOp, unverified},
};

/// The deprecated name of [`StoredItem`]. It is no type alias, because programs could not import variants through one.
#[doc(hidden)]
pub use StoredItem as Held;
