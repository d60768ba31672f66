//! Virtual nodes (vnodes): the interface that applications implement, and the runtime behind it.
//!
//! The vnode master routes each request to the lane, a thread or task, that runs its vnode.

#[doc(hidden)]
pub mod acceptors;
pub(crate) mod boundary;
pub(crate) mod ctx;
#[doc(hidden)]
pub mod deferred;
#[doc(hidden)]
pub mod delta;
mod effects;
#[doc(hidden)]
pub mod entries;
#[doc(hidden)]
pub mod fence;
pub(crate) mod fetch;
#[doc(hidden)]
pub mod garbage;
#[doc(hidden)]
pub mod handle;
#[doc(hidden)]
pub mod index_upkeep;
#[doc(hidden)]
pub mod lane;
mod ledger;
mod lifecycle;
#[doc(hidden)]
pub mod load;
#[doc(hidden)]
pub mod marks;
#[doc(hidden)]
pub mod master;
pub(crate) mod notify;
#[doc(hidden)]
pub mod oversized;
#[doc(hidden)]
pub mod row_memory;
#[doc(hidden)]
pub mod schema;
#[doc(hidden)]
pub mod service;
mod state;
#[doc(hidden)]
pub mod stateful;
#[doc(hidden)]
pub mod time;
mod work;

pub use ctx::Ctx;
#[doc(hidden)]
pub use ctx::{Absorbed, DotSource};
pub use deferred::DeferredReply;
pub use delta::DeltaState;
pub use entries::Index;
pub use handle::{BoxError, Handle, ReadSet, Refusal, Registry, Scan, Storage, Vnode};
#[doc(hidden)]
pub use handle::{CONTROL, MessageSchema, run_handler, service_code};
#[doc(hidden)]
pub use ledger::{HintLedger, SlotOf};
pub use lifecycle::{CloseReason, Lifecycle, StateOrigin, VnodeEvent};
#[doc(hidden)]
pub use missed::{MissedWrites, StalenessReport};
pub(crate) use rondel_membership::missed;
pub use schema::layouts::Layouts;
#[doc(hidden)]
pub use service::ErasedService;
pub use state::{Digest, Merged, Settled, State, Stateless, StoredItem, WithoutItems};
pub use stateful::{DurableState, ExportPage, Handoff, VnodeDirectory};
#[doc(hidden)]
pub use time::{clock::NodeClock, uptime::Uptime};
#[doc(hidden)]
pub use work::{
    marks::ReplicaReport,
    register::{RegisterOp, unverified},
};

/// The deprecated name of [`StoredItem`]. It is no type alias, because programs could not import variants through one.
#[doc(hidden)]
pub use StoredItem as Held;
