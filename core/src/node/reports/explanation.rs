//! Explains a slow or failed request: asks the replicas of its slowest key what they have waited for meanwhile, and names
//! the bottleneck (docs/operating/monitoring.md).

use crate::{
    dispatch::request_trace::{Call, RequestTrace},
    env::BoxFuture,
    node::{Node, Operator},
    reply::FailureCode,
    vnode::load::waits::WaitKind,
};
use bytes::Bytes;
use futures_util::future::join_all;
use rondel_proto::{
    id::{NodeId, Position},
    message, wire,
};
use std::{
    collections::BTreeSet,
    time::{Duration, Instant},
};

/// Where a request has spent its time.
#[derive(Debug, Clone, Default)]
#[non_exhaustive]
pub struct Explanation {
    /// The main cause.
    pub bottleneck: Bottleneck,
    /// The name of the replica that has the bottleneck, if one has.
    pub node: Option<String>,
    /// The time in [`RequestTrace::queued`].
    pub queued: Duration,
    /// The service and the key of the slowest call.
    pub key: Option<(&'static str, Bytes)>,
    /// The owners of that key, and the other nodes that were called for it, by name.
    pub replicas: Vec<ReplicaTimes>,
}

/// The main cause of a slow or failed request.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
#[non_exhaustive]
pub enum Bottleneck {
    /// A replica's disk.
    Disk,
    /// The link to a replica.
    Network,
    /// A queue, on a node where the request's own key has much of the traffic.
    HotKey,
    /// A queue, without a hot key.
    Queue,
    /// A replica has failed, or was slow for a reason that it does not report.
    Replica,
    /// Something other than the replicas, such as a slow client or a computation.
    #[default]
    Other,
}

/// One node's part in a request. The waits are `None` if the node has not reported them.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct ReplicaTimes {
    /// The node's name.
    pub name: String,
    /// The time until its answer or the request's end. `None` if the request's own task has not called it.
    pub elapsed: Option<Duration>,
    /// Whether it has answered before the request's end.
    pub has_answered: bool,
    /// Why the call has failed.
    pub failure: Option<FailureCode>,
    /// The longest wait in the queue of the key's lane.
    pub queue: Option<Duration>,
    /// That lane's longest wait for the disk.
    pub disk: Option<Duration>,
    /// The round trip to the node, just after the request.
    pub round_trip: Option<Duration>,
    /// Whether the key has much of the node's traffic.
    pub is_hot: bool,
}

/// Asks a node what a key's lane has waited for. The period is relative, so the clocks need not agree.
#[message(id = 160, reply = WaitReport, crate = rondel_proto, released = none)]
pub(crate) struct AskWaits {
    service: u32,
    position: Position,
    is_write: bool,
    began_ago_us: u32,
    length_us: u32,
}

#[wire(crate = rondel_proto, released = none)]
#[derive(Copy, Default)]
pub(crate) struct WaitReport {
    queue_us: u32,
    disk_us: u32,
    is_hot: bool,
}

impl Operator<'_> {
    /// Explains a request that has just ended after `latency`. The future sends one message to each replica and waits up
    /// to two seconds, so limit the rate of calls.
    pub fn explain(self, trace: &RequestTrace, latency: Duration) -> BoxFuture<Explanation> {
        let node = self.0.clone();
        let ended = node.shared.env.now();
        let mut timeline = trace.timeline();

        Box::pin(async move {
            let mut explanation = Explanation { queued: timeline.queued, ..Explanation::default() };
            timeline.calls.sort_by_key(|call| elapsed(call, ended));
            if let Some(slowest) = timeline.calls.last() {
                let service = node.shared.master.services[slowest.target.service].name;
                explanation.key = Some((service, slowest.target.key.clone()));
                explanation.replicas = node.replica_times(slowest, &timeline.calls, ended).await;
            }

            let (bottleneck, replica) = explanation.diagnose(latency, timeline.calling(ended));
            Explanation { bottleneck, node: replica.map(|replica| replica.name.clone()), ..explanation }
        })
    }
}

impl Node {
    pub(crate) fn waits(&self, ask: &AskWaits) -> Option<WaitReport> {
        let master = &self.shared.master;
        let partition = self.shared.topology()?.partition(ask.position);
        let waits = &master.mailbox(master.service(ask.service)?, partition, ask.position).waits;

        let now = self.shared.env.now();
        let began = now.checked_sub(duration(ask.began_ago_us))?;
        let period = began..began + duration(ask.length_us);
        let longest = |kind| micros(waits.longest(kind, &period));
        let sync_us = if ask.is_write { longest(WaitKind::DiskSync) } else { 0 };
        Some(WaitReport {
            queue_us: longest(WaitKind::Queue),
            disk_us: longest(WaitKind::DiskRead).max(sync_us),
            is_hot: master.traffic.is_hot(now, ask.position),
        })
    }

    /// `calls` has the slowest last.
    async fn replica_times(&self, slowest: &Call, calls: &[Call], ended: Instant) -> Vec<ReplicaTimes> {
        let position = slowest.target.position;
        let calls = || calls.iter().filter(|call| call.target.position == position);
        let mut nodes: BTreeSet<NodeId> = calls().map(|call| call.node).collect();
        // The trace lacks the calls of a remote coordinator, and of a Paxos round.
        if let Some(topology) = self.shared.topology() {
            nodes.extend(
                topology.slots(topology.partition(position)).slots.iter().map(|slot| slot.owner.node),
            );
        }

        let ask = AskWaits {
            service: self.shared.master.services[slowest.target.service].code,
            position,
            is_write: slowest.target.is_write,
            began_ago_us: micros(self.shared.env.now().saturating_duration_since(slowest.sent)),
            length_us: micros(elapsed(slowest, ended)),
        };
        let times = |node| self.times_of(node, &ask, calls().rfind(|call| call.node == node), ended);
        let mut replicas = join_all(nodes.into_iter().map(times)).await;
        replicas.sort_by(|one, other| one.name.cmp(&other.name));
        replicas
    }

    async fn times_of(
        &self,
        node: NodeId,
        ask: &AskWaits,
        call: Option<&Call>,
        ended: Instant,
    ) -> ReplicaTimes {
        let asked = self.shared.env.now();
        let is_local = node == self.shared.me;
        let report = if is_local { self.waits(ask) } else { self.ask(node, ask).await.ok() };
        let round_trip = self.shared.env.now().saturating_duration_since(asked);

        let members = self.members.borrow();
        let member = members.members.iter().find(|member| member.node == node);
        ReplicaTimes {
            name: member.map_or_else(|| node.to_string(), |member| member.name.clone()),
            elapsed: call.map(|call| elapsed(call, ended)),
            has_answered: call.is_some_and(|call| call.took.is_some()),
            failure: call.and_then(|call| call.failure),
            queue: report.map(|report| duration(report.queue_us)),
            disk: report.map(|report| duration(report.disk_us)),
            round_trip: (report.is_some() && !is_local).then_some(round_trip),
            is_hot: report.is_some_and(|report| report.is_hot),
        }
    }
}

impl Explanation {
    /// `calling` is the part of `latency` during which a call was in flight.
    fn diagnose(&self, latency: Duration, calling: Duration) -> (Bottleneck, Option<&ReplicaTimes>) {
        let replicas = || self.replicas.iter();
        if let Some(full) = replicas().find(|replica| replica.failure == Some(FailureCode::Overloaded)) {
            return (queue_or_hot_key(full.is_hot), Some(full));
        }
        if self.queued > calling && explains(self.queued, latency) {
            return (queue_or_hot_key(replicas().any(|replica| replica.is_hot)), None);
        }

        let slowest = replicas().max_by_key(|replica| replica.elapsed);
        let Some(slowest) = slowest.filter(|_| explains(calling, latency)) else {
            let failed = replicas().find(|replica| replica.failure.is_some());
            return (failed.map_or(Bottleneck::Other, |_| Bottleneck::Replica), failed);
        };

        // A single call may be one to a coordinator, which has waited for any of the owners.
        let is_forwarded = replicas().filter(|replica| replica.elapsed.is_some()).count() == 1;
        let longest_call = slowest.elapsed.unwrap_or_default();
        replicas()
            .filter(|replica| replica.elapsed.map_or(is_forwarded, |elapsed| explains(elapsed, longest_call)))
            .map(|replica| (replica.longest_wait(), replica))
            .filter(|((wait, _), _)| explains(*wait, longest_call))
            .max_by_key(|((wait, _), _)| *wait)
            .map_or((Bottleneck::Replica, Some(slowest)), |((_, cause), replica)| (cause, Some(replica)))
    }
}

impl ReplicaTimes {
    fn longest_wait(&self) -> (Duration, Bottleneck) {
        let [queue, disk, round_trip] =
            [self.queue, self.disk, self.round_trip].map(Option::unwrap_or_default);
        if round_trip > queue.max(disk) {
            (round_trip, Bottleneck::Network)
        } else if disk > 2 * queue {
            // A busy lane notices a finished sync late, so a disk wait of the queue's length proves nothing.
            (disk, Bottleneck::Disk)
        } else {
            (queue, queue_or_hot_key(self.is_hot))
        }
    }
}

impl Bottleneck {
    /// Returns the name in logs and reports.
    #[must_use]
    pub fn label(self) -> &'static str {
        match self {
            Self::Disk => "disk",
            Self::Network => "network",
            Self::HotKey => "hot_key",
            Self::Queue => "queue",
            Self::Replica => "replica",
            Self::Other => "other",
        }
    }
}

fn queue_or_hot_key(is_hot: bool) -> Bottleneck {
    if is_hot { Bottleneck::HotKey } else { Bottleneck::Queue }
}

/// Whether `part` is a third of `whole`, and longer than a healthy round trip, which would explain any quick failure.
fn explains(part: Duration, whole: Duration) -> bool {
    part >= (whole / 3).max(Duration::from_millis(5))
}

fn elapsed(call: &Call, ended: Instant) -> Duration {
    call.took.unwrap_or_else(|| ended.saturating_duration_since(call.sent))
}

fn micros(duration: Duration) -> u32 {
    u32::try_from(duration.as_micros()).unwrap_or(u32::MAX)
}

fn duration(micros: u32) -> Duration {
    Duration::from_micros(micros.into())
}
