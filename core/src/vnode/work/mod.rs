//! What jobs do: a file for each kind, a function for each operation. It is given a [`KeyRows`](super::key_rows::KeyRows), says
//! what becomes of that, and answers. The lane commits it.

mod absorb;
mod coordinate;
pub(super) mod copies;
mod less;

pub(super) use absorb::Incoming;
pub(super) use coordinate::Run;
