//! The coordinator's requests to the members: listing and clearing marks, waiting for new ones, status and creation.

use super::{
    FeedError, FeedStatus, RECEIPTS_MAX, REPORT_LIFETIME, Receipt, deferral,
    message::{Action, AnyAction, DeferralRequest, KeyDeferral, Listing, MemberBacklog, Request},
    owner::{self, NOTICE_WAIT},
};
use crate::{
    caspaxos::Quorums,
    consensus::{FeedPhase, FeedRecord},
    dispatch::{Outgoing, Reach, Shared},
    reply::Outcome,
    ring::PartitionSlots,
    store::RowKey,
    topology::Topology,
    vnode::{ErasedService, marks::Place, master::core_message, schema::former},
};
use bytes::Bytes;
use futures_util::{StreamExt, future::join_all, stream::FuturesUnordered};
use rondel_proto::{
    Msg, Wire, boxed,
    frame::{Head, KEY_BYTES_MAX, flags},
    id::NodeId,
};
use std::{
    collections::BTreeMap,
    sync::Arc,
    time::{Duration, Instant},
};

/// How long the coordinator waits for the other members once most have responded.
const STRAGGLER_WAIT: Duration = Duration::from_secs(1);
/// The pause between two checks of whether a scan has reached a key.
const SCAN_PAUSE: Duration = Duration::from_millis(200);
const RECEIPT_LIFETIME_MAX: Duration = Duration::from_hours(1);

/// One step of a feed request, under one topology.
pub(crate) struct Coordinator<'a> {
    pub(super) shared: &'a Arc<Shared>,
    pub(super) topology: Arc<Topology>,
    pub(super) feed: Arc<FeedRecord>,
    /// The feed's service, in the schema version that is in use.
    pub(super) service: usize,
    reach: Reach,
}

impl<'a> Coordinator<'a> {
    /// Returns the coordinator of an active feed.
    pub(crate) fn new(shared: &'a Arc<Shared>, feed: &FeedRecord) -> Result<Self, FeedError> {
        let coordinator = Self::of_live(shared, feed)?;
        match coordinator.feed.phase {
            FeedPhase::Creating => Err(FeedError::Unavailable("it is still being created".into())),
            _ => Ok(coordinator),
        }
    }

    /// Returns the coordinator of a feed that is active or being created.
    pub(crate) fn of_live(shared: &'a Arc<Shared>, feed: &FeedRecord) -> Result<Self, FeedError> {
        let topology =
            shared.topology_for_requests().map_err(|why| FeedError::Unavailable(why.to_string()))?;
        let current = topology.feeds().iter().find(|current| current.name == feed.name).cloned();
        let current = current.ok_or_else(|| FeedError::NotFound(feed.name.clone()))?;
        check_id(&current, feed.id)?;
        if let FeedPhase::Expired(reason) = &current.phase {
            return Err(FeedError::Expired { name: feed.name.clone(), reason: reason.clone() });
        }

        let lacks_service = || FeedError::Unavailable(format!("this node has no service `{}`", feed.service));
        let service = shared.master.service(feed.code).ok_or_else(lacks_service)?;
        let service = former::in_use(&shared.master.services, &topology, service);
        Ok(Self { shared, topology, feed: current, service, reach: shared.reach(feed.code) })
    }

    /// Clears the marks that these receipts cover. The mark of a value whose expiry is to be delivered stays until then.
    pub(crate) async fn acknowledge(&self, receipts: &[Receipt]) -> Result<(), FeedError> {
        self.check_receipts(receipts.iter())?;

        let mut versions = Vec::with_capacity(receipts.len());
        let mut expiring = Vec::new();
        for receipt in receipts.iter().filter(|receipt| self.is_valid(receipt)) {
            let item = self.item(receipt.key.clone())?;
            match KeyDeferral::until_expiry(receipt) {
                Some(deferral) => expiring.push(deferral),
                None => versions.push((item, receipt.version)),
            }
        }

        match self.clear(&versions).await & self.defer_marks(expiring).await {
            true => Ok(()),
            false => Err(FeedError::Unavailable("no owner of an acknowledged key has responded".into())),
        }
    }

    pub(super) fn check_receipts<'r>(
        &self,
        mut receipts: impl ExactSizeIterator<Item = &'r Receipt>,
    ) -> Result<(), FeedError> {
        if receipts.len() > RECEIPTS_MAX {
            return Err(FeedError::Invalid(format!("a request has at most {RECEIPTS_MAX} receipts")));
        }
        if receipts.any(|receipt| receipt.feed != self.feed.id) {
            return Err(FeedError::Invalid("a receipt belongs to another feed".into()));
        }
        Ok(())
    }

    /// Whether a receipt is recent enough to count.
    pub(super) fn is_valid(&self, receipt: &Receipt) -> bool {
        // A version can recur once its key's tombstone is collected. That takes the grace period and two deadlines.
        let lifetime = (self.shared.gc.grace_period / 2)
            .min(RECEIPT_LIFETIME_MAX)
            .max(self.shared.requests.deadline_max);

        Duration::from_millis(self.shared.env.unix_ms().abs_diff(receipt.issued_ms)) <= lifetime
    }

    pub(crate) async fn status(&self) -> FeedStatus {
        let requests = self.live_owners().map(|node| (node, Action::Status)).collect();
        let backlogs = self.gather::<MemberBacklog>(requests).await;

        FeedStatus {
            pending: backlogs.values().map(|backlog| backlog.pending_ppm).sum::<u64>().div_ceil(1_000_000),
            oldest: Duration::from_millis(backlogs.values().map(|backlog| backlog.lag_ms).max().unwrap_or(0)),
            last_error: backlogs.into_values().find_map(|backlog| backlog.last_error),
        }
    }

    /// Has every member record a feed that starts now.
    pub(crate) async fn enlist_all(&self) -> Result<(), FeedError> {
        let deadline = self.shared.env.now() + REPORT_LIFETIME;
        let enlisted = self.topology.members.iter().map(|(node, member)| async move {
            let is_enlisted =
                self.reach.up(*node) && self.ask(*node, Action::Enlist.into(), deadline).await.is_ok();
            (!is_enlisted).then_some(member.name.as_str())
        });

        let missing: Vec<&str> = join_all(enlisted).await.into_iter().flatten().collect();
        if missing.is_empty() {
            return Ok(());
        }
        let names = missing.join(", ");
        Err(FeedError::Unavailable(format!(
            "a feed from now needs all members up; these did not respond: {names}"
        )))
    }

    /// Waits until an owner lists a pending key. Before that, the owners' scans would undo an acknowledgement.
    pub(crate) async fn await_scan(&self, key: Bytes) -> Result<(), FeedError> {
        let env = &self.shared.env;
        let deadline = env.now() + REPORT_LIFETIME;
        let position = self.item(key)?.position.0;

        while env.now() < deadline {
            let listings = self.list(&Place::START, &[(position, position)], 1).await;
            if listings.values().all(|listing| listing.is_ready)
                || listings.values().any(|listing| !listing.marks.is_empty())
            {
                return Ok(());
            }
            env.sleep(SCAN_PAUSE).await;
        }
        Err(FeedError::Unavailable("the feed's scan of existing keys has not reached this key yet".into()))
    }

    /// Clears these versions on the live owners of their keys. Returns whether each key has reached one.
    pub(super) async fn clear(&self, versions: &[(RowKey, u64)]) -> bool {
        let mut batches = BTreeMap::<NodeId, Vec<_>>::new();
        for (item, version) in versions {
            for (node, _) in self.owners(item) {
                batches.entry(node).or_default().push((item.key.to_vec(), *version));
            }
        }

        let requests = batches.into_iter().map(|(node, batch)| (node, Action::Clear(batch))).collect();
        let cleared = self.gather::<()>(requests).await;
        versions.iter().all(|(item, _)| self.owners(item).iter().any(|(node, _)| cleared.contains_key(node)))
    }

    pub(super) async fn list(
        &self,
        after: &Place,
        ranges: &[(u64, u64)],
        limit: usize,
    ) -> BTreeMap<NodeId, Listing> {
        let limit = u32::try_from(limit).unwrap_or(u32::MAX);
        let list = || Action::List { after: after.as_bytes().to_vec(), ranges: ranges.to_vec(), limit };
        self.gather(self.live_owners().map(|node| (node, list())).collect()).await
    }

    /// Waits until a member has passed its sequence number, for at most a second.
    pub(super) async fn await_notice(&self, sequences: &BTreeMap<NodeId, u64>, until: Instant) {
        let env = &self.shared.env;
        let until = until.min(env.now() + NOTICE_WAIT);
        let deadline = env.now() + REPORT_LIFETIME;

        let mut notices = FuturesUnordered::new();
        for (node, sequence) in sequences {
            notices.push(self.ask(*node, Action::Wait { sequence: *sequence }.into(), deadline));
        }
        while let Ok(Some(notice)) = env.timeout_at(until, notices.next()).await {
            if notice.is_ok() {
                return;
            }
        }
        env.sleep_until(until).await;
    }

    /// Returns the row of a key that a client has named.
    pub(super) fn item(&self, key: Bytes) -> Result<RowKey, FeedError> {
        if key.len() > KEY_BYTES_MAX || !key.starts_with(&self.feed.prefix) {
            return Err(FeedError::Invalid(format!("the feed `{}` does not cover this key", self.feed.name)));
        }
        Ok(self.shared.master.row(self.service, (self.of().position)(&key), key))
    }

    pub(super) fn of(&self) -> &'a ErasedService {
        &self.shared.master.services[self.service]
    }

    pub(super) fn slots(&self, item: &RowKey) -> &PartitionSlots {
        self.topology.slots(self.topology.partition(item.position))
    }

    /// Returns the live owners of all slots of a key's partition. Only their rows tell the key's replication factor.
    pub(super) fn owners(&self, item: &RowKey) -> Vec<(NodeId, u16)> {
        let mut owners = Quorums::new(self.slots(item), self.topology.replicas()).acceptors();
        owners.retain(|(node, _)| self.reach.up(*node));
        owners
    }

    /// Sends the requests, and returns the replies that arrive in time.
    pub(super) async fn gather<T: Wire>(
        &self,
        requests: Vec<(NodeId, impl Into<AnyAction>)>,
    ) -> BTreeMap<NodeId, T> {
        let requests = requests.into_iter().map(|(node, action)| (node, action.into())).collect();
        let replies = self.gather_encoded(requests).await.into_iter();
        replies.filter_map(|(node, body)| Some((node, Msg::<T>::from_bytes(body).ok()?.to_owned()))).collect()
    }

    #[boxed]
    async fn gather_encoded(&self, requests: Vec<(NodeId, AnyAction)>) -> Vec<(NodeId, Bytes)> {
        let env = &self.shared.env;
        let majority = requests.len() / 2 + 1;
        let deadline = env.now() + REPORT_LIFETIME;
        let ask = |(node, action)| async move { (node, self.ask(node, action, deadline).await) };
        let mut pending: FuturesUnordered<_> = requests.into_iter().map(ask).collect();

        let mut replies = Vec::new();
        let mut until = deadline;
        while let Ok(Some((node, outcome))) = env.timeout_at(until, pending.next()).await {
            replies.extend(outcome.ok().map(|body| (node, body)));
            if replies.len() >= majority {
                until = until.min(env.now() + STRAGGLER_WAIT);
            }
        }
        replies
    }

    pub(super) fn live_owners(&self) -> impl Iterator<Item = NodeId> {
        let members = self.topology.members.values().map(|member| member.occupant);
        let owners = members.filter(|member| self.topology.slots_owned_by(*member) > 0);
        owners.map(|owner| owner.node).filter(|node| self.reach.up(*node))
    }

    #[boxed]
    async fn ask(&self, node: NodeId, action: AnyAction, deadline: Instant) -> Outcome {
        let feed = self.feed.id;
        let waits = matches!(action, AnyAction::Marks(Action::Wait { .. }));
        let (id, body) = match action {
            AnyAction::Marks(action) => (core_message::FEED, Request { feed, action }.encode()),
            AnyAction::Deferrals(action) => {
                (core_message::FEED_DEFERRAL, DeferralRequest { feed, action }.encode())
            }
        };
        if node == self.shared.me {
            return match id {
                core_message::FEED => owner::serve(self.shared, self.service, body).await,
                _ => deferral::serve(self.shared, self.service, body).await,
            };
        }

        // The flag keeps the latency of a batch out of the member's score.
        let head = Head { flags: flags::LAZY, ..self.shared.head(self.service, id) };
        let message = Outgoing { head, key: Bytes::new(), body, deadline };
        match waits {
            // A node that shuts down waits for the requests on its other connections.
            true => self.shared.ask_bulk(node, self.service, message).await,
            false => self.shared.ask(node, self.service, message).await,
        }
    }
}

/// Refuses a handle or cursor of another feed. Its consumer has missed what changed between the two.
pub(super) fn check_id(feed: &FeedRecord, id: u64) -> Result<(), FeedError> {
    if feed.id == id {
        return Ok(());
    }
    let reason = "this consumer's cursor belongs to an earlier or a different feed".into();
    Err(FeedError::Expired { name: feed.name.clone(), reason })
}
