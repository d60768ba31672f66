//! Grow-only sets: a [set](super::set) without removal. Only deleting the key removes elements.
//!
//! The merge is the union.
//!
//! Source: the G-Set \[CRDT §3.3.1\].

use crate::{command::Update, facts::FactPlace};
use bytes::Bytes;

pub(super) fn ask(add: &[Bytes], at: &FactPlace, update: &mut Update) {
    super::set::ask(add, &[], at, update);
}
