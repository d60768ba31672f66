//! An instance: the copy of an entity in its host's memory, which takes batches from the mailbox and commits them.
//!
//! Every commit is a compare-and-set, and every reply waits for a commit or for a read of the token. So a stale instance
//! can neither write nor answer, whatever has become of its lease. Each commit also stores the lease's token, and an
//! instance refuses a record with a higher one. After a conflict or an unknown outcome the instance ends, and the next
//! request loads the record again.

mod receiving;
mod request_ids;
mod sending;
mod turns;

pub(super) use turns::TURN_MAX;

use super::{
    backlog::RecordSizes,
    error::refused,
    mailbox::{EntityMailbox, MailBatch, QueuedRequest},
    message::{EntityAction, HostOutcome, HostReply},
    record::{Address, EntityRecord},
    shard::EntityShard,
    turn::LiveState,
};
use crate::{
    Cluster,
    caspaxos::{Expectation, Payload, message::MIGRATE},
    env::TaskGuard,
    register::{RegisterError, Registers, delta},
    request::{RequestError, register},
};
use request_ids::PageIndex;
use rondel_proto::{Bytes, boxed};
use std::{
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

/// The memory of an instance and its mailbox, without key and record.
const INSTANCE_BYTES: usize = 1536;
const REGISTER_TIMEOUT: Duration = Duration::from_secs(10);
/// An instance leaves a later timer to the timer index.
const OWN_WAIT_MS_MAX: u64 = 86_400_000;

pub(super) struct EntityInstance {
    node: Cluster,
    shard: Arc<EntityShard>,
    mailbox: Arc<EntityMailbox>,
    /// The token of the shard's lease.
    term: u64,
    record: Box<EntityRecord>,
    /// The version that `record` is based on, or `None` before it is loaded.
    stored: Option<StoredVersion>,
    /// The encoded record of that version, if it is large enough for a delta.
    delta_base: Option<Bytes>,
    page_index: PageIndex,
    is_changed: bool,
    /// The drained queues that the stored outbox still has.
    unstored_removals: usize,
    /// The load of the outbox after the last turn that has found room in it, or when it was loaded.
    filled_load: u64,
    /// The outcomes that rest on `record`, and wait for its commit.
    uncommitted: Vec<(QueuedRequest, HostOutcome)>,
    live: Option<LiveState>,
    deliveries: Vec<(Address, TaskGuard)>,
    charged_bytes: usize,
}

#[derive(Clone, Copy)]
struct StoredVersion {
    /// `None` if the entity has no record.
    token: Option<u64>,
    bytes: usize,
}

/// What a commit does with a record that holds nothing.
#[derive(PartialEq)]
enum IfVacant {
    /// Unlike a token, absence can recur. So the record must stay while the instance relies on what it has read of senders.
    Keep,
    Remove,
}

/// The instance can't load or commit its record, and must end.
struct InstanceError(RegisterError);

impl EntityInstance {
    pub(super) fn new(
        node: &Cluster,
        shard: Arc<EntityShard>,
        mailbox: Arc<EntityMailbox>,
        term: u64,
    ) -> Self {
        let mut instance = Self {
            node: node.clone(),
            shard,
            mailbox,
            term,
            record: Box::default(),
            stored: None,
            delta_base: None,
            page_index: PageIndex::default(),
            is_changed: false,
            unstored_removals: 0,
            filled_load: 0,
            uncommitted: Vec::new(),
            live: None,
            deliveries: Vec::new(),
            charged_bytes: 0,
        };
        node.shared().metrics.entities.instances.increment(1);
        instance.charge(INSTANCE_BYTES);
        instance
    }

    pub(super) async fn run(mut self) {
        while !self.mailbox.is_closed() {
            let now_ms = self.node.env().unix_ms();
            let attempt_ms = self.record.next_attempt_ms(now_ms);
            self.start_deliveries();

            let idle_since = self.deliveries.is_empty().then(|| self.node.env().now());
            match self.mailbox.take_batch(idle_since, attempt_ms.is_some_and(|at_ms| at_ms <= now_ms)) {
                Some(batch) => self.serve(batch).await,

                None if self.live.is_none() && self.record.is_vacant() => return,
                None => {
                    self.node.entity_host().make_room(&self.node);
                    let changed = self.mailbox.changed.notified();
                    match attempt_ms.map(|at_ms| at_ms - now_ms).filter(|wait_ms| *wait_ms <= OWN_WAIT_MS_MAX)
                    {
                        Some(wait_ms) => {
                            _ = self.node.env().timeout(Duration::from_millis(wait_ms), changed).await
                        }
                        None => changed.await,
                    }
                }
            }
        }
    }

    // Boxed, so that an idle instance does not hold the memory of this future.
    #[boxed]
    async fn serve(&mut self, mut batch: MailBatch) {
        let Err(InstanceError(error)) = self.run_batch(&mut batch).await else { return };
        tracing::debug!(entity = %self.mailbox.address, %error, "an instance ends, and the next request starts another");
        self.mailbox.close();

        for (request, _) in self.uncommitted.drain(..) {
            match error {
                RegisterError::Conflict => request.redirect(),
                _ => request.answer(Err(error.clone())),
            }
        }
        for request in batch.requests {
            match error {
                RegisterError::Conflict | RegisterError::Unknown => request.redirect(),
                _ => request.answer(Err(error.clone())),
            }
        }
    }

    async fn run_batch(&mut self, batch: &mut MailBatch) -> Result<(), InstanceError> {
        if self.stored.is_none() {
            self.load().await.map_err(InstanceError)?;
        }
        self.record.is_finalized |= self.node.is_finalized();
        let is_due = self.record.is_due(self.node.env().read_clock());

        let mut senders = self.observe_others(batch).await?;
        for (receiver, outcome) in batch.deliveries.drain(..) {
            self.finish_delivery(&receiver, outcome);
        }
        // A call that comes after a deadline must find it passed, however late the timer index is.
        self.fire_timers().await?;

        // A request stays in the batch until its turn is over, since the failure of an earlier commit does not concern it.
        while let Some(request) = batch.requests.front() {
            let work_id = Some(request.detail).filter(|id| *id != 0);
            let outcome = match &request.action {
                _ if request.deadline <= self.node.env().now() => Err(RegisterError::Unavailable),
                EntityAction::Call(call) => self.call(call, request.detail).await?,
                EntityAction::Receive(sender) => self.receive(sender, &mut senders).await?,
                EntityAction::Wake => Ok(HostReply::Acted(is_due)),
                EntityAction::Retry => Ok(self.operate(|record| record.retry_failing(work_id))),
                EntityAction::Cancel { with_backlog } => {
                    Ok(self.operate(|record| record.cancel_work(work_id, *with_backlog)))
                }
                EntityAction::ListAwaited => Ok(HostReply::Awaited(Vec::new())),
            };
            self.uncommitted.extend(batch.requests.pop_front().map(|request| (request, outcome)));
        }

        // An entry that stayed due would come before the other timers in every scan.
        self.is_changed |= is_due;
        self.commit(IfVacant::Remove).await
    }

    fn operate(&mut self, operation: impl FnOnce(&mut EntityRecord) -> bool) -> HostReply {
        let has_acted = operation(&mut self.record);
        self.is_changed |= has_acted;
        HostReply::Acted(has_acted)
    }

    async fn load(&mut self) -> Result<(), RegisterError> {
        let node = self.node.clone();
        let _permit = node.entity_host().loads.acquire().await;
        let Some((token, payload)) = self.read().await? else {
            self.set_stored(None);
            return Ok(());
        };

        // The instance was admitted before its size was known.
        if payload.bytes.len() > INSTANCE_BYTES && node.entity_host().is_full() {
            return Err(RequestError::Overloaded.into());
        }

        *self.record = EntityRecord::parse(payload.schema, &payload.bytes)?;
        if self.record.term > self.term {
            // A successor has committed while this process was paused.
            return Err(RegisterError::Unavailable);
        }
        self.filled_load = self.record.outbox_load();
        self.set_stored(Some((token, payload)));
        Ok(())
    }

    /// Makes the record durable, or confirms that it is current. Then replies, and starts to deliver the sends.
    #[boxed]
    async fn commit(&mut self, if_vacant: IfVacant) -> Result<(), InstanceError> {
        if !self.write(if_vacant).await.map_err(InstanceError)? && !self.uncommitted.is_empty() {
            let current = self.read().await.map_err(InstanceError)?;
            if current.map(|(token, _)| token) != self.token() {
                return Err(InstanceError(RegisterError::Conflict));
            }
        }

        for (request, outcome) in std::mem::take(&mut self.uncommitted) {
            request.answer(outcome);
        }
        self.start_deliveries();
        Ok(())
    }

    /// Returns whether there was anything to write.
    async fn write(&mut self, if_vacant: IfVacant) -> Result<bool, RegisterError> {
        if !std::mem::take(&mut self.is_changed) {
            return Ok(false);
        }

        self.unstored_removals = 0;
        self.shed_replies().await;
        let time = self.node.env().read_clock();
        let payload = match if_vacant == IfVacant::Remove && self.record.is_vacant() {
            true if self.token().is_none() => return Ok(false),
            true => {
                *self.record = EntityRecord::default();
                None
            }
            false => {
                self.record.term = self.term;
                self.record.schedule(time, self.mailbox.kind.request_id_retention);
                Some(self.payload()?)
            }
        };

        let bytes = payload.as_ref().map_or(0, |payload| payload.bytes.len());
        let frees_room = self.stored.is_some_and(|stored| bytes < stored.bytes);
        let expected = self.token().map_or(Expectation::Absent, Expectation::Token);
        let records = self.records();
        let key = self.mailbox.address.key.as_bytes();
        let token = match (self.token(), &self.delta_base, &payload) {
            (Some(token), Some(base), Some(payload)) => {
                records.replace_payload(key, token, base, payload, frees_room).await?
            }
            _ => records.swap_payload(key, expected, payload.clone(), frees_room).await?,
        };

        self.node.shared().metrics.entities.commits.increment(1);
        self.set_stored(payload.map(|payload| (token, payload)));
        Ok(true)
    }

    /// Encodes the record. A migration keeps the token, so the instance must not bring back the shape that it has loaded.
    fn payload(&self) -> Result<Payload, RegisterError> {
        let shared = self.node.shared();
        let service = &shared.master.services[self.records().service.index];
        let mut payload = self.record.to_payload();

        if let Some((values, state)) = service.values.as_ref().zip(self.record.state.as_ref())
            && values.is_outdated(state.schema)
            && shared.topology().is_some_and(|topology| shared.uses_current_shape(&topology, service))
        {
            service.call(MIGRATE, || values.upgrade(&mut payload)).map_err(refused)?;
        }
        Ok(payload)
    }

    async fn read(&mut self) -> Result<Option<(u64, Payload)>, RegisterError> {
        let target = self.records().target(self.mailbox.address.key.as_bytes())?;
        let item = register::read(self.node.shared(), &target).await?.unwrap_or_default();
        Ok(item.payload.map(|payload| (item.token, payload)))
    }

    fn records(&self) -> Registers<EntityRecord> {
        self.node.registers_named(self.mailbox.kind.name).timeout(REGISTER_TIMEOUT)
    }

    fn token(&self) -> Option<u64> {
        self.stored?.token
    }

    fn set_stored(&mut self, stored: Option<(u64, Payload)>) {
        let token = stored.as_ref().map(|(token, _)| *token);
        let encoded = stored.map(|(_, payload)| payload.bytes.0).unwrap_or_default();
        let bytes = encoded.len();
        self.stored = Some(StoredVersion { token, bytes });
        self.delta_base = (self.record.is_finalized && bytes >= delta::VALUE_BYTES_MIN).then_some(encoded);
        *self.mailbox.sizes.lock() = RecordSizes::of(&self.record);

        let caches = self.delta_base.as_ref().map_or(0, Bytes::len) + self.page_index.bytes();
        self.charge(INSTANCE_BYTES + 2 * self.mailbox.address.key.len() + bytes + caches);
    }

    /// Sets this instance's share of the node's memory for entities.
    fn charge(&mut self, bytes: usize) {
        let before = std::mem::replace(&mut self.charged_bytes, bytes);
        self.node.entity_host().memory_bytes.fetch_add(bytes.wrapping_sub(before), Relaxed);
        self.node.shared().metrics.entities.memory_bytes.increment(bytes as f64 - before as f64);
    }
}

impl Drop for EntityInstance {
    fn drop(&mut self) {
        // The live state ends before a successor can create its own.
        self.live = None;
        self.shard.remove(&self.mailbox.address);
        self.mailbox.close();

        self.charge(0);
        self.node.shared().metrics.entities.instances.decrement(1);
    }
}
