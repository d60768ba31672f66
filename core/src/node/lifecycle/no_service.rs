//! The placeholder of a program that uses only the ring and the members.

use crate::{
    ring::Partition,
    vnode::{BoxError, Registry, Stateless, Vnode},
};

/// A node announces that it serves by listing its services, so it needs at least one.
pub(super) struct NoService;

impl Stateless for NoService {}

impl Vnode for NoService {
    const NAME: &'static str = "rondel-none";
    type Config = ();

    fn open((): &(), _: Partition) -> Result<Self, BoxError> {
        Ok(Self)
    }

    fn messages(_: &mut Registry<Self>) {}
}
