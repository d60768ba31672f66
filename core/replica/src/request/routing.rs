//! Coordinator selection for updates: this node if it owns a slot of the key, else an owner that is up, else a
//! fallback. With first-owner coordination, it is the first owner that is up.
//!
//! A [`Route`](crate::routing::Route) decides when the next coordinator gets the update, with the same request id. A lost
//! coordinator is replaced only for idempotent messages. Otherwise it is asked for the outcome as soon as it is reachable.
//! The same process knows the outcome; a restarted one replies that it does not.
//!
//! An update goes to no further node once its sender may have given up on it.

pub use crate::routing::Repetition;

use super::{
    first_owner,
    loss::LOST_MAX,
    meter,
    options::RequestError,
    route::{Candidates, Routed, Router, rejection_of},
    write::{self, WriteSpec, Written},
};
use crate::{
    arrival::{self, Arrival},
    dispatch::{Outgoing, Shared, SizeClass, forwarding},
    origin::Sender,
    quorum::{Achieved, Quorum, Tally},
    reply::{Failure, FailureCode, ReplyTo},
    ring::{Serving, Use},
    routing::{Attempt, Rejection, RouteRules},
    topology::Topology,
};
use bytes::{Buf, BufMut, Bytes, BytesMut};
use rondel_proto::{
    boxed,
    frame::{Head, flags},
    id::NodeId,
};
use smallvec::SmallVec;
use std::{sync::Arc, time::Duration};

/// How long a remote coordinator may take before another is asked as well, if the hedge budget allows that.
const COORDINATOR_PATIENCE: Duration = Duration::from_secs(1);
/// The pause before the coordinators are asked again, if one is about to be ready.
const RETRY_PAUSE: Duration = Duration::from_millis(50);
/// The size of the quorum header before the message in a forwarded request.
const QUORUM_BYTES: usize = 6;
/// The size of the header before the reply in a coordinator's response.
const ACHIEVED_BYTES: usize = 4;
/// Set in the first byte of that header if the size of the row follows it.
const HAS_ROW_SIZE: u8 = 0x80;
/// The size of a smaller row is not worth its bytes.
const REPORTED_ROW_BYTES_MIN: usize = 4 << 10;

/// Runs an update on the best coordinator.
#[boxed]
#[doc(hidden)]
pub async fn update(
    shared: &Arc<Shared>,
    topology: &Arc<Topology>,
    spec: WriteSpec,
    message: u16,
    body: Bytes,
    repetition: Repetition,
) -> Result<Written, RequestError> {
    let position = spec.at.position;
    let n = spec.quorum.n;
    // Once the update has run, no error can promise that it had no effect. So reject an impossible quorum first.
    let checked = match repetition {
        Repetition::AskOutcome => refuse_if_unsatisfiable(shared, topology, &spec),
        _ => Ok(()),
    };

    // A probe may wait behind the bytes of a large update, and a second copy of those would add to the cause.
    let repetition = match (repetition, SizeClass::of(&body)) {
        (Repetition::AfterSilence, SizeClass::Large) => Repetition::AfterPatience,
        _ => repetition,
    };
    let mut update = RoutedUpdate { shared, topology, spec, message, body, repetition, is_forwarded: false };
    let mut outcome = match checked {
        Ok(()) => update.route().await,
        Err(error) => Err(error),
    };

    // A remote coordinator reports only counts, and a replica's refusal names neither the node nor its disk.
    if let Err(RequestError::Unmet { failures, .. }) = &mut outcome {
        let disks = shared.disk_failures(topology);
        failures.retain(|(node, _)| disks.iter().all(|(sick, _)| sick != node));
        *failures = super::causes::named(topology, std::mem::take(failures));
        failures.extend(disks);
        if failures.is_empty() {
            *failures = super::causes::owners_down(shared, topology, position, n);
        }
    }
    outcome
}

/// An update on its way to a coordinator.
struct RoutedUpdate<'a> {
    shared: &'a Arc<Shared>,
    topology: &'a Arc<Topology>,
    spec: WriteSpec,
    message: u16,
    body: Bytes,
    repetition: Repetition,
    /// Another node has sent the update here, although this node is not its first owner.
    is_forwarded: bool,
}

type Attempted = Result<Written, (Rejection, RequestError)>;

impl RoutedUpdate<'_> {
    fn route(&mut self) -> impl Future<Output = Result<Written, RequestError>> {
        let rules = RouteRules {
            me: self.shared.me,
            deadline: self.spec.deadline,
            repetition: self.repetition,
            is_exclusive: self.spec.by_first_owner,
            start_wait: LOST_MAX,
            retry_pause: RETRY_PAUSE,
        };
        Router { shared: self.shared, service: self.spec.service, bytes: self.body.len() }.route(rules, self)
    }

    fn has_silent_owner(&self) -> bool {
        let now = self.shared.env.now();
        let slots = self.topology.slots(self.topology.partition(self.spec.at.position));
        slots.owners(self.spec.quorum.n.into()).any(|owner| self.shared.is_overdue(owner.node, now))
    }

    /// Has one coordinator run the update. It gets the update twice if it must ask for its timestamp.
    async fn run_on(&mut self, attempt: Attempt) -> Attempted {
        let shared = self.shared;
        loop {
            let written = if attempt.node == shared.me {
                let local =
                    run_here(shared, self.topology, self.spec.clone(), self.message, self.body.clone());
                local.await.map_err(|error| (rejection_by_coordinator(&error), error))?
            } else {
                Box::pin(self.forward(attempt)).await?
            };

            let unsettled = self.spec.arrival.filter(|arrival| !arrival.is_final).zip(self.spec.received);
            let Some((held, (arrival, received))) = written.later_write.zip(unsettled) else {
                return Ok(written);
            };
            self.spec.arrival =
                Some(arrival.settled(held, arrival::is_overtaken(&shared.env, received, held)));
        }
    }

    async fn forward(&self, Attempt { node, asks_outcome, .. }: Attempt) -> Attempted {
        let Self { shared, spec, .. } = self;
        let is_query = spec.retry || asks_outcome;
        if !is_query && let Err(abandoned) = spec.sender.check(&shared.env, shared.env.now()) {
            return Err((Rejection::Declined, RequestError::NotServing(abandoned.to_string())));
        }

        // The transport ends the request at its deadline.
        let (reply, answer) = ReplyTo::channel();
        shared.send(node, spec.service, self.encode(node, is_query), reply);
        let failure = match answer.await {
            Ok(body) => return parse_written(body).map_err(|error| (Rejection::Final, error)),
            Err(failure) => failure,
        };
        if let Some(held) = forwarding::later_write_of(&failure) {
            return Ok(Written::nothing(Bytes::new(), Some(held)));
        }

        Err(match rejection_of(shared, node, &failure) {
            Rejection::Final if failure.code == FailureCode::Expired => {
                (Rejection::Unknown, RequestError::Unknown)
            }
            // This includes the missed quorums and duplicates of a coordinator that has run the update.
            Rejection::Declined => {
                let error = RequestError::of(failure);
                (rejection_by_coordinator(&error), error)
            }
            rejection => (rejection, RequestError::of_update(failure)),
        })
    }

    fn encode(&self, node: NodeId, is_query: bool) -> Outgoing {
        let Self { shared, topology, spec, body, .. } = self;
        let Quorum { n, need, durable, owners, nodes, strict } = spec.quorum;
        let arrival = spec.arrival.filter(|_| topology.is_finalized());
        let mut framed = BytesMut::with_capacity(QUORUM_BYTES + Arrival::BYTES + body.len());
        framed.put_slice(&[n, need, durable, owners, nodes, u8::from(strict)]);
        if let Some(arrival) = arrival {
            framed.put_u64_le(arrival.to_bits());
        }
        framed.put_slice(body);

        let flag = |is_set: bool, flag| if is_set { flag } else { 0 };
        let head = Head {
            flags: flags::COORDINATE
                | flag(spec.by_first_owner, flags::FIRST)
                | flag(spec.bulk, flags::BULK)
                | flag(spec.frees_room, flags::FREES_ROOM)
                | flag(is_query, flags::RETRY),
            stand_in: shared.forwarding_bits(node, arrival.is_some()),
            ver: topology.ver(topology.partition(spec.at.position)),
            position: spec.at.position,
            request_id: spec.request_id,
            ..shared.head(spec.service, self.message)
        };
        Outgoing { head, key: spec.at.key.clone(), body: framed.freeze(), deadline: spec.deadline }
    }
}

impl Routed for RoutedUpdate<'_> {
    type Reply = Written;
    type Error = RequestError;

    fn candidates(&mut self) -> Result<Candidates, RequestError> {
        let Self { shared, spec, .. } = &*self;
        let mut nodes = coordinators(shared, self.topology, spec);
        if self.is_forwarded {
            // Later owners would forward the update back here.
            let own_place = nodes.iter().position(|node| *node == shared.me);
            nodes.truncate(own_place.map_or(nodes.len(), |place| place + 1));
        }

        if spec.yields_to_backlogs() && !spec.by_first_owner && nodes.len() > 2 {
            // A forwarded write would wait behind this node's overdue copies, and lengthen their queue.
            nodes.retain(|node| !shared.overload.backlogs.has_backlog(*node, SizeClass::of(&self.body)));
            if nodes.is_empty() {
                shared.metrics.overload.shed_requests.increment(1);
                return Err(RequestError::Overloaded);
            }
        }
        Ok(nodes)
    }

    async fn attempt(&mut self, attempt: Attempt) -> Attempted {
        let shared = self.shared;
        if attempt.follows_loss {
            shared.metrics.retries.repeated_forwards.increment(1);
            self.spec.arrival = self.spec.arrival.map(Arrival::after_silence);
        }
        // A batch would wait for that node again.
        if self.spec.bulk && (attempt.follows_loss || self.has_silent_owner()) {
            self.spec.bulk = false;
        }

        let (rejection, error) = match self.run_on(attempt).await {
            // This coordinator wrote nothing, but a lost one may have.
            Ok(written) if attempt.may_have_run && written.achieved == Achieved::default() => {
                (Rejection::Unknown, RequestError::Unknown)
            }
            Ok(written) => return Ok(written),
            Err(rejected) => rejected,
        };

        // A request for the outcome of an update runs nothing, so it is safe to pass on.
        if self.spec.retry && rejection == Rejection::Unknown {
            return Err((Rejection::Declined, error));
        }
        if matches!(rejection, Rejection::Declined | Rejection::Busy)
            && let Err(abandoned) = self.spec.sender.check(&shared.env, shared.env.now())
        {
            shared.metrics.retries.count_abandoned(abandoned);
            return Err((Rejection::Final, RequestError::NotServing(abandoned.to_string())));
        }
        Err((rejection, error))
    }

    /// A large update needs further time for its bytes.
    fn patience(&self, node: NodeId) -> Duration {
        match SizeClass::of(&self.body) {
            SizeClass::Small => COORDINATOR_PATIENCE,
            SizeClass::Large => {
                COORDINATOR_PATIENCE
                    + self.shared.score_of(node, SizeClass::Large).large_hedge_delay(self.body.len())
            }
        }
    }

    fn failure(&mut self, last: Option<RequestError>, may_have_run: bool) -> RequestError {
        let last = last.unwrap_or_else(|| {
            RequestError::NotServing("no node that could coordinate the write is up".into())
        });

        // A refusal does not undo what an earlier attempt may have done. A write that missed its quorum still reaches the
        // other replicas later, so a retry would apply it twice.
        let may_be_done = (may_have_run || self.spec.retry) && last.nothing_was_done();
        let will_be_done =
            self.repetition == Repetition::AskOutcome && matches!(last, RequestError::Unmet { .. });
        if may_be_done || will_be_done { RequestError::Unknown } else { last }
    }
}

/// Coordinates an update on this node, which was chosen for it.
async fn run_here(
    shared: &Arc<Shared>,
    topology: &Arc<Topology>,
    spec: WriteSpec,
    message: u16,
    body: Bytes,
) -> Result<Written, RequestError> {
    if spec.by_first_owner {
        // The catch-up read also writes, so check admission first.
        let admitted = shared.admits_writes(spec.service, spec.frees_room);
        admitted.map_err(|code| RequestError::of(Failure::new(code)))?;
        Box::pin(first_owner::catch_up(shared, topology, &spec)).await?;
    }
    write::coordinate(shared, topology, spec, message, body).await
}

fn refuse_if_unsatisfiable(
    shared: &Shared,
    topology: &Topology,
    spec: &WriteSpec,
) -> Result<(), RequestError> {
    let reach = shared.reach(shared.master.services[spec.service].code);
    let list = write::list_of(topology, spec, &reach);
    let tally = Tally::new(spec.quorum, &list);
    tally.map_err(|unmet| RequestError::unmet(unmet, Vec::new()))?;

    let needs_disks = shared.master.services[spec.service].is_durable() && !spec.frees_room && !spec.retry;
    let need = spec.quorum.need.min(shared.nodes_to_reach(spec.service, spec.quorum, &reach));
    if needs_disks { refuse_if_disks_are_sick(shared, topology, need.into()) } else { Ok(()) }
}

/// Refuses an update that a coordinator would run, but that too few nodes can store.
fn refuse_if_disks_are_sick(shared: &Shared, topology: &Topology, need: usize) -> Result<(), RequestError> {
    let writable_peers = shared.writable_peers(need);
    if writable_peers == need {
        return Ok(());
    }

    let writable = writable_peers + usize::from(shared.lifecycle.store.borrow().accepts_writes());
    let failures = shared.disk_failures(topology);
    if writable == 0 || writable >= need || failures.is_empty() {
        return Ok(());
    }

    let causes: Vec<_> =
        failures.iter().map(|(_, failure)| String::from_utf8_lossy(&failure.detail)).collect();
    Err(RequestError::NotServing(format!("too few nodes can store the write: {}", causes.join(", "))))
}

/// The nodes that may coordinate an update, best first.
pub fn coordinators(shared: &Shared, topology: &Topology, spec: &WriteSpec) -> SmallVec<NodeId, 4> {
    let reach = shared.reach(shared.master.services[spec.service].code);
    let preferences = topology.preference_list(topology.partition(spec.at.position));
    let list = preferences.active(usize::from(spec.quorum.n), Use::Write, |node| reach.up(node));
    let is_moving = !topology.slots(list.partition()).is_stable();

    let mut ranked = SmallVec::<_, 4>::new();
    for &Serving { node, owned, .. } in list.entries() {
        let unwilling = reach.reluctant(node) || reach.lacking(node);
        // A node that is still receiving its slots may not have the current row.
        let arrives = is_moving && owned != 0 && arrives(topology, spec, node);
        let is_worse = (unwilling, node != shared.me, reach.demoted(node));
        // The first owner follows slot order, on which all nodes agree.
        ranked.push(((owned == 0, arrives, (!spec.by_first_owner).then_some(is_worse)), node));
    }
    ranked.sort_by_key(|(rank, _)| *rank);
    ranked.iter().map(|(_, node)| *node).collect()
}

fn arrives(topology: &Topology, spec: &WriteSpec, node: NodeId) -> bool {
    let slots = topology.slots(topology.partition(spec.at.position));
    let of = slots.slots.iter().flat_map(|slot| slot.write_set()).find(|of| of.node == node);
    of.is_some_and(|of| slots.is_arriving(of))
}

/// Returns what a coordinator's own error means for the update's route.
fn rejection_by_coordinator(error: &RequestError) -> Rejection {
    match error {
        RequestError::NotServing(_) | RequestError::NoRoom => Rejection::Declined,
        RequestError::Overloaded => Rejection::Busy,
        RequestError::Unknown => Rejection::Unknown,
        _ => Rejection::Final,
    }
}

fn parse_written(mut body: Bytes) -> Result<Written, RequestError> {
    let &[slots, nodes, owners, durable, ..] = body.as_ref() else {
        return Err(RequestError::BadAnswer("a coordinator's answer is too short".into()));
    };
    body.advance(ACHIEVED_BYTES);
    let row_bytes = if slots & HAS_ROW_SIZE == 0 { None } else { meter::take_row_size(&mut body) };

    let achieved = Achieved { slots: slots & !HAS_ROW_SIZE, nodes, owners };
    Ok(Written { reply: body, achieved, durable, later_write: None, row_bytes: row_bytes.unwrap_or(0) })
}

/// Whether a node is asked to run an update as the first owner of its key.
pub fn is_by_first_owner(head: &Head) -> bool {
    head.flags & flags::COORDINATE != 0 && head.flags & flags::FIRST != 0
}

/// Coordinates an update that another node has forwarded.
pub async fn serve(
    shared: Arc<Shared>,
    topology: Arc<Topology>,
    service: usize,
    request: crate::vnode::master::RowRequest,
) {
    let crate::vnode::master::RowRequest { head, key, mut body, deadline, reply } = request;
    let &[n, need, durable, owners, nodes, strict, ..] = body.as_ref() else {
        reply.fail(FailureCode::BadRequest);
        return;
    };
    if n == 0 || n > topology.replicas() {
        reply.fail(FailureCode::BadRequest);
        return;
    }
    body.advance(QUORUM_BYTES);
    let Ok(arrival) = forwarding::has_arrival(&head).then(|| body.try_get_u64_le()).transpose() else {
        return reply.fail(FailureCode::BadRequest);
    };

    // A large write may be slow on its way, and its sender leaves no coordinator early.
    let arrival = arrival.map(Arrival::from_bits).map(|arrival| match SizeClass::of(&body) {
        SizeClass::Small => arrival.received_at(shared.env.wall_ms()),
        SizeClass::Large => arrival,
    });

    // A request for an outcome starts no write.
    let retry = head.flags & flags::RETRY != 0;
    let sender = if retry { Sender::Local } else { shared.sender_of(&head) };
    let spec = WriteSpec {
        service,
        at: shared.master.row(service, head.position, key),
        quorum: Quorum { n, need, durable, owners, nodes, strict: strict != 0 },
        deadline,
        request_id: head.request_id,
        retry,
        frees_room: head.flags & flags::FREES_ROOM != 0,
        by_first_owner: is_by_first_owner(&head),
        bulk: head.flags & flags::BULK != 0,
        sender: sender.clone(),
        arrival,
        received: None,
    };
    // A node that has just returned may not see the other owners yet. Its missed quorum would be final, unlike this refusal.
    let may_lack_owners = !retry && spec.quorum.owners > 1 && shared.handoff.missed_writes.is_unsure();
    if may_lack_owners && refuse_if_unsatisfiable(&shared, &topology, &spec).is_err() {
        return reply.fail(FailureCode::NotReady);
    }

    let is_misrouted =
        spec.by_first_owner && coordinators(&shared, &topology, &spec).first() != Some(&shared.me);
    let outcome = match is_misrouted {
        // Ownership has changed, or the sender can't reach the first owner. A request for an outcome takes the same route to
        // the owner that ran it.
        true => {
            let mut update = RoutedUpdate {
                shared: &shared,
                topology: &topology,
                spec,
                message: head.message,
                body,
                repetition: Repetition::AskOutcome,
                is_forwarded: true,
            };
            Box::pin(update.route()).await
        }
        false => run_here(&shared, &topology, spec, head.message, body).await,
    };

    reply.send(match outcome {
        Ok(Written { later_write: Some(held), .. }) => {
            Err(forwarding::later_write(arrival.map_or(held, |arrival| arrival.to_report(held))))
        }
        Ok(written) => Ok(encode_written(&written, forwarding::reads_row_size(&head))),
        Err(error) => match sender.check(&shared.env, shared.env.now()) {
            Err(abandoned) if error.nothing_was_done() => Err(forwarding::abandoned(abandoned)),
            _ => Err(error.into_failure()),
        },
    });
}

fn encode_written(written: &Written, may_add_size: bool) -> Bytes {
    let Achieved { slots, nodes, owners } = written.achieved;
    if may_add_size && written.row_bytes >= REPORTED_ROW_BYTES_MIN {
        let header = [slots | HAS_ROW_SIZE, nodes, owners, written.durable];
        return [&header[..], &meter::with_row_size(&written.reply, written.row_bytes)].concat().into();
    }

    let mut out = BytesMut::with_capacity(ACHIEVED_BYTES + written.reply.len());
    out.put_slice(&[slots, nodes, owners, written.durable]);
    out.put_slice(&written.reply);
    out.freeze()
}
