//! The typed side of a [restore](crate::backup): converts a task to what this program stores, and voids its claim.

use super::{
    Task,
    record::{Annex, Record},
};
use crate::{Cluster, caspaxos::Payload, register::RegisterRecovery, vnode::ErasedService};
use rondel_proto::{Schema as _, Wire as _};

/// Makes a restore convert the tasks of `service`.
pub(super) fn with_import<T: Task>(mut service: ErasedService) -> ErasedService {
    RegisterRecovery::attach::<Record>(&mut service, record::<T>);
    service
}

fn record<T: Task>(node: &Cluster, shape: u64, bytes: &[u8]) -> Option<Payload> {
    let saved = Record::of_payload(&Payload { schema: shape, ttl_ms: None, bytes: bytes.to_vec().into() })?;
    Some(Payload { schema: Record::SHAPE, ttl_ms: None, bytes: convert::<T>(node, saved)?.encode().into() })
}

fn convert<T: Task>(node: &Cluster, saved: Record) -> Option<Record> {
    let annex = saved.annex();
    let mut record = Record::new(node.env(), &saved.task::<T>()?, saved.due_ms).ok()?;

    // With the same id, a handler recognises the effects that the run has had in the old cluster.
    record.run_id = saved.run_id;
    record.attempts = saved.attempts;
    record.error = saved.error;

    // An attempt that was running has not failed, so it begins again at once and is not charged.
    let was_running = saved.claim.is_some();
    record.wake_ms = if was_running { Some(saved.due_ms) } else { saved.wake_ms };
    let excused = annex.excused.saturating_add(was_running.into());

    let follow_up = match annex.follow_up {
        Some(follow_up) => Some(convert::<T>(node, follow_up)?),
        None => None,
    };
    record.set_annex(&Annex { excused, follow_up, ..Annex::default() });
    Some(record)
}
