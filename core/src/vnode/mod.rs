//! Virtual nodes (vnodes): the interface that applications implement, and the runtime behind it.
//!
//! A [`Vnode`] serves one partition of a service on one node. It defines how two items of a key merge ([`State`]) and
//! handles messages ([`Handle`]). Core provides placement, routing, quorums, hinted handoff, repair and durability. The
//! table layer ([`mod@crate::table`]) needs even less code.
//!
//! The vnode master routes each request to the lane, a thread or task, that runs its vnode.

pub(crate) mod acceptors;
pub(crate) mod audience;
pub(crate) mod belated;
mod clock;
pub(crate) mod context;
pub(crate) mod ctx;
mod dedup;
mod demand;
pub(crate) mod entries;
pub(crate) mod fence;
pub(crate) mod fetch;
#[cfg(test)]
pub(crate) mod fixture;
pub(crate) mod followers;
pub(crate) mod former;
pub(crate) mod handle;
mod histories;
pub(crate) mod hot_keys;
pub(crate) mod job;
mod key_rows;
pub(crate) mod lane;
mod lane_host;
mod lately;
pub(crate) mod layouts;
mod ledger;
mod mailbox;
pub(crate) mod master;
pub(crate) mod missed;
mod parked;
pub(crate) mod service;
mod settled;
pub(crate) mod side;
pub(crate) mod stamp;
mod state;
mod uptime;
pub(crate) mod wake;
mod work;

pub(crate) use clock::NodeClock;
pub use ctx::Ctx;
pub(crate) use ctx::{Absorbed, DotSource};
pub use entries::Index;
pub use handle::{BoxError, Handle, Refusal, Registry, Scan, Storage, Vnode};
pub(crate) use handle::{CONTROL, Listed, run_handler, service_code};
pub use layouts::Layouts;
pub(crate) use ledger::{HintLedger, SlotOf};
pub(crate) use missed::{Lack, Missed};
pub(crate) use service::ErasedService;
pub use state::{Digest, Held, Merged, Settled, State, Stateless};
pub(crate) use uptime::Uptime;
pub(crate) use work::register::{RegisterOp, unverified};
