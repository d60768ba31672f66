//! Routes a request to the holder of its shard's lease, or to the owner that should become the holder.

use super::{
    host::{self, EntityHost},
    message::{ActionDetail, EntityAction, HostOutcome, HostReply, HostRequest, REQUEST},
    record::{Address, EntityRecord},
};
use crate::{
    Cluster,
    caspaxos::decode,
    dispatch::{Reach, micros_until},
    register::RegisterError,
    reply::ReplyTo,
    request::{
        RequestError,
        register::Target,
        route::{Attempt, Candidates, Rejection, Repetition, RouteRules, Routed, Router},
    },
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
    let mut route = RoutedCall { detail, ..RoutedCall::new(node, address, action, timeout)? };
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
    RoutedCall::new(node, address, action, timeout)?.try_candidates().await
}

struct RoutedCall<'a> {
    node: &'a Cluster,
    /// The entity's register.
    target: Target,
    request: HostRequest,
    detail: ActionDetail,
    deadline: Instant,
    /// The holder of the lease, once a candidate has named it.
    holder: Option<NodeId>,
}

impl<'a> RoutedCall<'a> {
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
            holder: None,
        })
    }

    fn has_majority(&self) -> bool {
        let shared = self.node.shared();
        shared.topology().is_some_and(|topology| self.target.has_majority(shared, &topology))
    }

    async fn try_candidates(&mut self) -> HostOutcome {
        let shared = self.node.shared();
        let rules = RouteRules {
            me: shared.me,
            deadline: self.deadline,
            repetition: Repetition::Never,
            is_exclusive: false,
            start_wait: Duration::ZERO,
            retry_pause: RETRY_PAUSE,
        };

        self.holder = None;
        Router { shared, service: self.target.service, bytes: 0 }.route(rules, self).await
    }

    fn reach(&self) -> Reach {
        let shared = self.node.shared();
        shared.reach(shared.master.services[self.target.service].code)
    }

    /// Returns the error for a holder that is down or lacks the entity's type.
    fn error_of_absent(&self, holder: NodeId) -> RegisterError {
        let shared = self.node.shared();
        let Some(topology) = shared.topology().filter(|_| self.reach().lacks_service(holder)) else {
            return RegisterError::Unavailable;
        };

        let service = shared.master.services[self.target.service].name;
        RegisterError::not_upgraded(&NotUpgradedError::TypeLacking {
            service,
            members: topology.name_of(holder),
        })
    }

    async fn send(&mut self, to: NodeId, may_acquire: bool) -> HostOutcome {
        let shared = self.node.shared();
        self.request.may_acquire = may_acquire;
        if to == shared.me {
            return host::handle(self.node, self.request.clone(), self.detail, self.deadline).await;
        }

        let sent = shared.env.now();
        let head = Head {
            position: self.target.at.position,
            request_id: RequestId(self.detail),
            deadline_us: micros_until(self.deadline, sent),
            ..shared.head(self.target.service, REQUEST)
        };
        let (reply, answer) = ReplyTo::channel();
        // Through `Shared::send`, the time in the application's method would count as the peer's latency.
        shared.transport.request(to, head, &[], self.request.encode(), reply);

        let reply = answer.until(&shared.env, self.deadline).await.map_err(RegisterError::of)?;
        shared.note_reply(to, sent);
        decode(&reply).map_err(|_| RegisterError::Unknown)
    }
}

impl Routed for RoutedCall<'_> {
    type Reply = HostReply;
    type Error = RegisterError;

    fn candidates(&mut self) -> Result<Candidates, RegisterError> {
        let shared = self.node.shared();
        let topology = shared.topology_for_requests().map_err(RequestError::not_serving)?;
        if !self.target.has_majority(shared, &topology) {
            crate::request::register::check_owners_have_type(shared, &topology, &self.target)?;
            return Err(RegisterError::Unavailable);
        }

        let reach = self.reach();
        let shard = self.node.entity_host().shard(&self.request.address);
        match self.holder {
            None => Ok(shard.candidates(&topology, &reach).into()),
            Some(holder) if reach.up(holder) => Ok(Candidates::from([holder])),
            Some(holder) => Err(self.error_of_absent(holder)),
        }
    }

    async fn attempt(
        &mut self,
        Attempt { node, .. }: Attempt,
    ) -> Result<HostReply, (Rejection, RegisterError)> {
        let may_acquire = self.holder.is_none();
        let outcome = self.send(node, may_acquire).await;

        let rejection = match outcome {
            Ok(HostReply::Elsewhere(Some(holder))) if may_acquire => {
                self.holder = Some(holder);
                Rejection::Moved
            }
            Ok(HostReply::Elsewhere(_)) => Rejection::Final,
            Err(RegisterError::Unavailable) => Rejection::Declined,
            outcome => return outcome.map_err(|error| (Rejection::Final, error)),
        };
        Err((rejection, RegisterError::Unavailable))
    }

    fn failure(&mut self, last: Option<RegisterError>, _: bool) -> RegisterError {
        last.unwrap_or(RegisterError::Unavailable)
    }
}
