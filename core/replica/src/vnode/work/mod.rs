//! Job execution: one function per operation. Each takes a [`KeyRows`](super::lane::key_rows::KeyRows), records its changes
//! there, and returns the reply. The lane commits the changes.

mod absorb;
mod coordinate;
pub(super) mod copies;
mod deltas;
mod less;
pub(super) mod marks;
pub(super) mod register;

pub(super) use absorb::Incoming;
pub(super) use coordinate::Handled;
