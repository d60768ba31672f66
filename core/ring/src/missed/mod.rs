//! The state machines that track which writes a node may have missed.
//!
//! * [`discovery`] learns which members hold hints for the node;
//! * [`comparisons`] has the ranges in which only anti-entropy can find the missed writes;
//! * [`presumed`] has the members that can't be asked, and may hold hints.

pub mod comparisons;
pub mod discovery;
pub mod presumed;
