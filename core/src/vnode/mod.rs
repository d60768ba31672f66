//! The plug-in point: what an application writes, and what runs it.
//!
//! An application writes a [`Vnode`]: what one partition of a service does on one node. It says how two items of a
//! key merge ([`State`]) and handles messages ([`Handle`]). Everything else is core's: where keys live, which nodes
//! are asked, how many must answer, hints for nodes that are down, repair, durability. The table layer
//! ([`mod@crate::table`]) is shorter still.
//!
//! A node's host finds the vnode of a request and hands the request to the lane that owns it.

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
pub(crate) mod former;
mod handle;
mod histories;
pub(crate) mod job;
mod key_rows;
pub(crate) mod lane;
mod lately;
pub(crate) mod layouts;
mod ledger;
pub(crate) mod master;
pub(crate) mod missed;
mod parked;
pub(crate) mod service;
mod settled;
pub(crate) mod side;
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
