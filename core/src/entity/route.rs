//! Routes a request to the holder of its shard's lease, or to the owner that should become the holder.

use super::{
    host::{self, EntityHost},
    message::{ActionDetail, EntityAction, HostOutcome, HostReply, HostRequest, REQUEST},
    record::{Address, EntityRecord},
};
use crate::{
    Cluster,
    caspaxos::decode,
    dispatch::micros_until,
    register::RegisterError,
    reply::ReplyTo,
    request::{RequestError, register::Target},
    vnode::schema::values::NotUpgradedError,
};
use rondel_proto::{
    Wire as _, boxed,
    frame::Head,
    id::{NodeId, RequestId},
};
use std::time::{Duration, Instant};

/// Longer than a turn may take, so that the caller of a method that hangs learns a certain outcome.
pub(super) const TIMEOUT_DEFAULT: Duration = Duration::from_secs(65);
/// How long a request waits for a majority, or for a host once the lease of the last one must have ended.
const PATIENCE: Duration = Duration::from_secs(5);
const RETRY_PAUSE: Duration = Duration::from_millis(50);

/// Sends a request, and repeats it while it certainly has had no effect and the entity is between two hosts.
#[boxed]
pub(super) async fn ask(
    node: &Cluster,
    address: Address,
    action: EntityAction,
    detail: ActionDetail,
    timeout: Duration,
) -> HostOutcome {
    let env = node.env();
    let mut route = Route { detail, ..Route::new(node, address, action, timeout)? };
    let mut failing_since = None;

    loop {
        match route.try_candidates().await {
            Err(RegisterError::Unavailable) => {}
            outcome => return outcome,
        }

        let lease_ttl = if route.has_majority() { node.entity_host().lease_ttl } else { Duration::ZERO };
        let give_up_at = *failing_since.get_or_insert(env.now()) + lease_ttl + PATIENCE;
        if env.now() + 2 * RETRY_PAUSE >= give_up_at.min(route.deadline) {
            return Err(RegisterError::Unavailable);
        }
        env.sleep(RETRY_PAUSE).await;
    }
}

/// As [`ask`], without waiting for a new host.
#[boxed]
pub(super) async fn ask_once(
    node: &Cluster,
    address: Address,
    action: EntityAction,
    timeout: Duration,
) -> HostOutcome {
    Route::new(node, address, action, timeout)?.try_candidates().await
}

struct Route<'a> {
    node: &'a Cluster,
    /// The entity's register.
    target: Target,
    request: HostRequest,
    detail: ActionDetail,
    deadline: Instant,
}

impl<'a> Route<'a> {
    fn new(
        node: &'a Cluster,
        address: Address,
        action: EntityAction,
        timeout: Duration,
    ) -> Result<Self, RegisterError> {
        let kind = EntityHost::kind(node, &address.kind)?;
        Ok(Self {
            node,
            target: node.registers_named::<EntityRecord>(kind.name).target(address.key.as_bytes())?,
            request: HostRequest { address, may_acquire: true, action },
            detail: 0,
            deadline: node.env().now() + timeout,
        })
    }

    fn has_majority(&self) -> bool {
        let shared = self.node.shared();
        shared.topology().is_some_and(|topology| self.target.has_majority(shared, &topology))
    }

    async fn try_candidates(&mut self) -> HostOutcome {
        let shared = self.node.shared();
        let topology = shared.topology_for_requests().map_err(RequestError::not_serving)?;
        if !self.target.has_majority(shared, &topology) {
            crate::request::register::check_owners_have_type(shared, &topology, &self.target)?;
            return Err(RegisterError::Unavailable);
        }

        let reach = shared.reach(shared.master.services[self.target.service].code);
        let shard = self.node.entity_host().shard(&self.request.address);
        for candidate in shard.candidates(&topology, &reach) {
            let outcome = match self.send(candidate, true).await {
                Err(RegisterError::Unavailable) => continue,
                // A request to a dead holder would have an unknown outcome.
                Ok(HostReply::Elsewhere(Some(holder))) if reach.up(holder) => self.send(holder, false).await,
                outcome => outcome,
            };
            return match outcome {
                Ok(HostReply::Elsewhere(Some(holder))) if reach.lacks_service(holder) => {
                    let service = shared.master.services[self.target.service].name;
                    let members = topology.name_of(holder);
                    Err(RegisterError::not_upgraded(&NotUpgradedError::TypeLacking { service, members }))
                }
                Ok(HostReply::Elsewhere(_)) => Err(RegisterError::Unavailable),
                outcome => outcome,
            };
        }
        Err(RegisterError::Unavailable)
    }

    async fn send(&mut self, to: NodeId, may_acquire: bool) -> HostOutcome {
        let shared = self.node.shared();
        self.request.may_acquire = may_acquire;
        if to == shared.me {
            return host::handle(self.node, self.request.clone(), self.detail, self.deadline).await;
        }

        let head = Head {
            position: self.target.at.position,
            request_id: RequestId(self.detail),
            deadline_us: micros_until(self.deadline, shared.env.now()),
            ..shared.head(self.target.service, REQUEST)
        };
        let (reply, answer) = ReplyTo::channel();
        // Through `Shared::send`, the time in the application's method would count as the peer's latency.
        shared.transport.request(to, head, &[], self.request.encode(), reply);

        match answer.until(&shared.env, self.deadline).await {
            Ok(reply) => decode(&reply).map_err(|_| RegisterError::Unknown),
            Err(failure) => Err(RegisterError::of(failure)),
        }
    }
}
