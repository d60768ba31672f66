//! Virtual nodes (vnodes): the interface that applications implement.
//!
//! A [`Vnode`] serves one partition of a service on one node, and handles its messages ([`Handle`]). It keeps its data in one
//! of three ways:
//!
//! | the vnode implements | its data is | core provides |
//! |---|---|---|
//! | [`Handoff`] and [`WithoutItems`] | in its own fields, or in a [directory](DurableState) | handoff, splits, and optionally replicas with hinted handoff |
//! | [`State`] | in core's rows, one item for each key | storage, quorums, handoff and repair; a [table](mod@crate::table) is the short form |
//! | [`Stateless`] | nowhere, or a cache | routing |
//!
//! Any vnode can have [events](Lifecycle), [reply later](Later), and take [commands for its
//! partition](crate::request::PartitionCommand). The [front page](crate) has an example with `#[vnode]`.

pub use crate::later::Later;
#[doc(inline)]
pub use rondel_replica::vnode::*;
