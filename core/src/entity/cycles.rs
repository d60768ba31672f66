//! Deadlock detection for the calls that entities make from their turns, by chasing the edges of the wait-for graph.
//!
//! A turn records its edge before it sends a call. So the call that closes a cycle finds all other edges when it arrives.

use super::{
    mailbox::EntityMailbox,
    message::{AwaitedCall, EntityAction, HostReply},
    record::Address,
    route,
};
use crate::Cluster;
use std::{fmt::Write as _, sync::Arc, time::Duration};

/// The most entities that a search asks. A cycle that it misses ends with the time limit of a turn.
const VISITS_MAX: usize = 64;
const VISIT_TIMEOUT: Duration = Duration::from_secs(1);
/// An edge outlives its call while the reply travels, so a cycle counts only if it still exists after this pause.
const CONFIRM_AFTER: Duration = Duration::from_millis(100);

tokio::task_local! {
    static RUNNING: Arc<EntityMailbox>;
}

/// A turn's edge in the wait-for graph, until it is dropped.
pub(super) struct WaitingTurn {
    mailbox: Arc<EntityMailbox>,
    id: u64,
}

/// Attributes the calls that `turn` makes to an entity, whichever handle it uses.
pub(super) fn as_turn_of<F: Future>(mailbox: Arc<EntityMailbox>, turn: F) -> impl Future<Output = F::Output> {
    RUNNING.scope(mailbox, turn)
}

impl WaitingTurn {
    /// Records that the running turn waits for `callee`. Returns `None` outside a turn.
    pub(super) fn enter(node: &Cluster, callee: &Address) -> Option<Self> {
        let mailbox = RUNNING.try_with(Arc::clone).ok()?;
        let id = node.env().random_u64();
        mailbox.awaited.lock().push(AwaitedCall { id, callee: callee.clone() });
        Some(Self { mailbox, id })
    }

    pub(super) fn address(&self) -> Address {
        self.mailbox.address.clone()
    }
}

impl Drop for WaitingTurn {
    fn drop(&mut self) {
        self.mailbox.awaited.lock().retain(|call| call.id != self.id);
    }
}

/// Names the cycle that a call would close. This node hosts the callee.
pub(super) async fn find(node: &Cluster, caller: &Address, callee: &Address) -> Option<String> {
    let mut path = Vec::new();
    if caller != callee {
        loop {
            let found = search(node, caller, callee).await?;
            if std::mem::replace(&mut path, found) == path {
                break;
            }
            node.env().sleep(CONFIRM_AFTER).await;
        }
    }

    let mut text = format!("{caller} -> {callee}");
    path.iter().for_each(|call| _ = write!(text, " -> {}", call.callee));
    Some(text)
}

/// Returns the calls through which `callee` waits for `caller`.
async fn search(node: &Cluster, caller: &Address, callee: &Address) -> Option<Vec<AwaitedCall>> {
    let own = node.entity_host().shard(callee).awaited_by(callee);
    let mut paths: Vec<Vec<AwaitedCall>> = own.into_iter().map(|call| vec![call]).collect();
    let mut visited = vec![callee.clone()];

    while let Some(path) = paths.pop() {
        let last = &path.last()?.callee;
        if last == caller {
            return Some(path);
        }
        if visited.contains(last) || visited.len() > VISITS_MAX {
            continue;
        }

        visited.push(last.clone());
        if let Ok(HostReply::Awaited(calls)) =
            route::ask_once(node, last.clone(), EntityAction::ListAwaited, VISIT_TIMEOUT).await
        {
            paths.extend(calls.into_iter().map(|call| [&path[..], &[call]].concat()));
        }
    }
    None
}
