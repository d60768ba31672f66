//! The functions of a register type that a [restore](crate::backup) and a salvage call, with the type erased.

use super::{
    Register, definition,
    salvage::{self, SalvageFn},
};
use crate::{Cluster, caspaxos::Payload, vnode::ErasedService};
use std::sync::Arc;

/// Takes the shape hash and the bytes of a value in a backup. Returns `None` if the program can't read them.
type ImportFn = fn(&Cluster, u64, &[u8]) -> Option<Payload>;

pub(crate) struct RegisterRecovery {
    pub(crate) salvage: SalvageFn,
    pub(crate) import: ImportFn,
}

impl RegisterRecovery {
    /// Returns the functions of a service, or `None` if it has no registers.
    pub(crate) fn of(service: &ErasedService) -> Option<&Self> {
        service.register_recovery.as_ref()?.downcast_ref()
    }

    /// Gives a service of `R` its functions. Tasks and entities have an `import` of their own.
    pub(crate) fn attach<R: Register>(service: &mut ErasedService, import: ImportFn) {
        service.register_recovery = Some(Arc::new(Self { salvage: salvage::erased::<R>, import }));
    }
}

pub(super) fn import<R: Register>(_: &Cluster, shape: u64, bytes: &[u8]) -> Option<Payload> {
    let value = definition::decode::<R>(shape, &bytes.to_vec().into()).ok()?;
    Some(definition::payload::<R>(&value.to_owned()))
}
