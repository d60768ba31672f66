//! The register of a lease. Each operation is idempotent and safe if it takes effect late, so an unknown outcome needs
//! only a retry.
//!
//! An acquisition has a random id, so that its retry does not wait for its own lease. Renewals and releases name their
//! token, so that a late release does not end the successor's.

use crate::{
    register::{Alter, Draft, Operations, Register},
    vnode::Refusal,
};
use rondel_proto::{Msg, message, wire};
use std::time::Duration;

/// The register's value while a lease is held.
#[wire(crate = rondel_proto, released = none)]
pub(crate) struct Holder {
    pub(super) node: String,
    /// The random id of the acquisition, by which a retry recognises its own earlier write.
    acquisition: u64,
    /// The token of the write that granted the lease. The register's own token changes with each renewal.
    pub(super) token: u64,
    ttl_ms: u64,
}

impl Register for Holder {
    const NAME: &'static str = super::LEASES;
    const IS_BUILT_IN: bool = true;

    fn operations(on: &mut Operations<Self>) {
        on.add::<Acquire>().add::<Renew>().add::<Release>();
    }

    fn ttl(&self) -> Option<Duration> {
        Some(Duration::from_millis(self.ttl_ms))
    }
}

/// Returns the fencing token, or `None` if the lease has another holder.
#[message(crate = rondel_proto, released = none, id = 1, reply = Option<u64>)]
pub(super) struct Acquire {
    pub(super) node: String,
    pub(super) acquisition: u64,
    pub(super) ttl_ms: u64,
}

impl Alter<Holder> for Acquire {
    fn alter(message: &Msg<Self>, draft: &mut Draft<'_, Holder>) -> Result<Option<u64>, Refusal> {
        let Self { node, acquisition, ttl_ms } = message.to_owned();
        let token = match draft.value().map(Msg::to_owned) {
            None => draft.next_token(),
            Some(holder) if holder.acquisition == acquisition => holder.token,
            Some(_) => return Ok(None),
        };

        draft.set(&Holder { node, acquisition, token, ttl_ms });
        Ok(Some(token))
    }
}

/// Restarts the time to live. Returns false if the lease has ended.
#[message(crate = rondel_proto, released = none, id = 2, reply = bool)]
pub(super) struct Renew {
    pub(super) token: u64,
}

impl Alter<Holder> for Renew {
    fn alter(renew: &Msg<Self>, draft: &mut Draft<'_, Holder>) -> Result<bool, Refusal> {
        let holder = draft.value().filter(|holder| holder.token == renew.token).map(Msg::to_owned);
        let Some(holder) = holder else { return Ok(false) };

        draft.set(&holder);
        Ok(true)
    }
}

/// Ends the lease that has this token.
#[message(crate = rondel_proto, released = none, id = 3, reply = ())]
pub(super) struct Release {
    pub(super) token: u64,
}

impl Alter<Holder> for Release {
    fn alter(release: &Msg<Self>, draft: &mut Draft<'_, Holder>) -> Result<(), Refusal> {
        if draft.value().is_some_and(|holder| holder.token == release.token) {
            draft.delete();
        }
        Ok(())
    }
}
