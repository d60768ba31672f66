//! The typed side of a [restore](crate::backup): converts a register's value to what this program stores.

use super::{Register, definition};
use crate::{Cluster, caspaxos::Payload};

/// Takes the shape hash and the bytes of a value in a backup. Returns `None` if the program can't read them.
pub(crate) type ImportFn = fn(&Cluster, u64, &[u8]) -> Option<Payload>;

pub(super) fn value<R: Register>(_: &Cluster, shape: u64, bytes: &[u8]) -> Option<Payload> {
    let value = definition::decode::<R>(shape, bytes).ok()?;
    Some(definition::payload::<R>(&value.to_owned()))
}
