//! The CRDT client, used by protocol front ends and embedding applications.

mod backup;
mod error;
mod fence;
mod handles;
mod list;

pub use backup::WholeValues;
pub use error::UpdateError;
pub use handles::{CounterKey, GsetKey, HllKey, MapKey, SetKey};
pub use list::{ListError, Names};

use crate::{
    command::{CounterUpdate, Update, Updated},
    context::Context,
    facts::{ArchivedFacts, At, FactPlace, Facts, resets::totals},
    key::Key,
    kinds::{Change, Kind, PRECISION_DEFAULT, Value},
    limits,
    vnode::DtVnode,
};
use bytes::Bytes;
use rondel_buckets::{Buckets, Props};
use rondel_core::{
    Cluster,
    proto::Msg,
    request::{ITEM_BYTES_MAX, Options, RequestError, Service, Total},
};
use std::{
    sync::Arc,
    time::{Duration, Instant},
};
use tokio::sync::{Semaphore, SemaphorePermit};

/// The size limit of a value. It must fit into one message between nodes.
pub const VALUE_BYTES_MAX: u64 = (ITEM_BYTES_MAX as u64) - (64 << 10);

/// The memory budget shared by a client's large in-flight updates.
const UPDATES_BYTES_MAX: usize = 256 << 20;
/// Updates up to this size do not count towards [`UPDATES_BYTES_MAX`].
const SMALL_UPDATE_BYTES: u64 = 64 << 10;

/// Settings shared by all requests of a client.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Config {
    /// The limit on a value's stored size: at most [`VALUE_BYTES_MAX`], which is also the default. An update takes time
    /// proportional to the size of the whole value.
    pub value_bytes_max: u64,
}

impl Default for Config {
    fn default() -> Self {
        Self { value_bytes_max: VALUE_BYTES_MAX }
    }
}

/// Options of an update. The default waits for a majority of replicas to have it on disk.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct UpdateOptions {
    /// The causal context, which limits what the update can remove. Without it, removals apply to what the coordinator
    /// holds, and removing something absent is an error.
    pub context: Option<Context>,
    /// Return the coordinator's value after the update.
    pub return_value: bool,
    /// The HyperLogLog precision: 4 to 16.
    pub precision: u8,
    /// Quorums and deadline.
    pub options: Options,
}

impl Default for UpdateOptions {
    fn default() -> Self {
        Self { context: None, return_value: false, precision: PRECISION_DEFAULT, options: Options::default() }
    }
}

/// A value that was read.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Fetched {
    /// The value.
    pub value: Value,
    /// The causal context that an update needs to remove parts of the value.
    pub context: Context,
}

impl Fetched {
    /// Returns the value of this type that a stored item holds. For a context that can remove counters, use
    /// [`Fetched::from_facts_in`].
    #[must_use]
    pub fn from_facts(facts: &rondel_core::proto::Msg<crate::Facts>, kind: Kind) -> Option<Self> {
        Self::of(facts, kind)
    }

    /// Returns the value and the context that a fetch of this item would return in `cluster`.
    ///
    /// # Panics
    /// As [`Client::new`].
    #[must_use]
    pub fn from_facts_in(cluster: &Cluster, facts: &Msg<Facts>, kind: Kind) -> Option<Self> {
        Self::with_totals(&cluster.service(), facts, kind)
    }

    /// Returns a value, with a context that tells a removal how much each counter had.
    fn with_totals(service: &Service<DtVnode>, facts: &ArchivedFacts, kind: Kind) -> Option<Self> {
        let mut fetched = Self::of(facts, kind)?;
        if matches!(kind, Kind::Counter | Kind::Map) && has_resets(service) {
            facts.add_totals(&mut fetched.context.0);
        }
        Some(fetched)
    }

    fn of(facts: &ArchivedFacts, kind: Kind) -> Option<Self> {
        let at = At::find(facts, &FactPlace::of(kind))?;
        Some(Self { value: Value::read(kind, at), context: Context(facts.causal_context()) })
    }
}

/// A client of the CRDT service that runs on a cluster node. Cheap to clone.
#[derive(Debug, Clone)]
pub struct Client {
    service: Service<DtVnode>,
    cluster: Cluster,
    /// Only for the placement of bucket types.
    buckets: Buckets,
    config: Config,
    /// One permit for each byte of large updates.
    budget: Arc<Semaphore>,
}

impl Client {
    /// Creates a client on this node.
    ///
    /// # Panics
    /// If the service was not registered with `builder.service::<DtVnode>(())`.
    #[must_use]
    pub fn new(cluster: &Cluster, config: Config) -> Self {
        let budget = Arc::new(Semaphore::new(UPDATES_BYTES_MAX));
        let buckets = Buckets::new(cluster, Props::default(), |_, _| Vec::new());
        Self { service: cluster.service(), cluster: cluster.clone(), buckets, config, budget }
    }

    fn is_moving(&self, key: &Key) -> bool {
        self.buckets.props_of_row(key.unplaced_row()).is_some_and(|props| props.is_moving())
    }

    /// Returns a key's row key, encoded for the placement of its bucket type.
    fn row(&self, key: &Key) -> Bytes {
        self.buckets.place_bytes(key.unplaced_row())
    }

    /// Returns the value count and size in bytes, including keys, for each row key prefix.
    ///
    /// # Errors
    /// [`RequestError::NotServing`], also while no member has counted its values yet.
    pub async fn totals(&self, prefixes: &[Vec<u8>]) -> Result<Vec<Total>, RequestError> {
        self.service.totals_within(&self.buckets.place_prefixes(prefixes)).await
    }

    /// Reads a value of type `kind`, or returns `None` if the key holds none.
    ///
    /// # Errors
    /// [`RequestError`]. Nothing was changed, and a retry is safe.
    pub async fn fetch(
        &self,
        key: &Key,
        kind: Kind,
        options: Options,
    ) -> Result<Option<Fetched>, RequestError> {
        let found = self.service.read(self.row(key)).options(options).await?;
        Ok(found.item.and_then(|facts| Fetched::with_totals(&self.service, &facts, kind)))
    }

    /// Updates a value, creating it if necessary. Returns the new value if `return_value` is set.
    ///
    /// # Errors
    /// [`UpdateError`], which [says](UpdateError::nothing_was_done) whether anything may have been done.
    pub async fn update(
        &self,
        key: &Key,
        change: &Change,
        mut asked: UpdateOptions,
    ) -> Result<Option<Fetched>, UpdateError> {
        let _memory = self.reserve(change, asked.options.deadline).await?;
        let update = Update::of(change, asked.context.take().map(|context| context.0));
        self.run(key, change.kind(), update, asked).await
    }

    /// Whether, according to a read, a change would only remove from a value or assign register values that are no
    /// longer than the current ones.
    ///
    /// # Errors
    /// [`UpdateError`]. Nothing was changed.
    pub async fn change_shrinks(
        &self,
        key: &Key,
        change: &Change,
        context: Option<&Context>,
        options: Options,
    ) -> Result<bool, UpdateError> {
        let _memory = self.reserve(change, options.deadline).await?;
        let found = self.service.read(self.row(key)).options(options).await?;
        let update = Update::of(change, context.map(|context| context.0.clone()));
        Ok(found.item.is_some_and(|facts| update.shrinks(&facts)))
    }

    /// Checks the limits of a change, and waits up to `timeout` for the memory that its update takes.
    async fn reserve(
        &self,
        change: &Change,
        timeout: Duration,
    ) -> Result<Option<SemaphorePermit<'_>>, UpdateError> {
        let bytes = limits::expanded_bytes(change)?;
        if bytes <= SMALL_UPDATE_BYTES {
            return Ok(None);
        }
        let permits = self.budget.acquire_many(u32::try_from(bytes).unwrap_or(u32::MAX));
        let permits = self.cluster.env().timeout(timeout.min(self.cluster.deadline_max()), permits).await;
        Ok(Some(permits.ok().and_then(Result::ok).ok_or(RequestError::Overloaded)?))
    }

    /// Deletes the parts of a value that the context covers or, without a context, all that the coordinator holds.
    ///
    /// # Errors
    /// As [`Client::update`].
    pub async fn delete(&self, key: &Key, asked: UpdateOptions) -> Result<(), UpdateError> {
        let options = Options { frees_room: true, ..asked.options };
        let update = Update::delete(asked.context.map(|context| context.0));
        let asked = UpdateOptions { context: None, return_value: false, options, ..asked };
        self.run(key, Kind::Map, update, asked).await.map(drop)
    }

    /// Reduces a value's replicas to its first `n` slots. Returns false if the call must be retried: see
    /// [`Service::reduce_replicas`].
    ///
    /// # Errors
    /// [`RequestError`]; nothing was changed.
    pub async fn reduce_replicas(&self, key: &Key, n: u8) -> Result<bool, RequestError> {
        self.service.reduce_replicas(self.row(key), n).await
    }

    /// The earlier name of [`reduce_replicas`](Self::reduce_replicas).
    #[deprecated(since = "0.1.4", note = "renamed to `reduce_replicas`")]
    pub async fn hold_in_fewer(&self, key: &Key, n: u8) -> Result<bool, RequestError> {
        self.reduce_replicas(key, n).await
    }

    async fn run(
        &self,
        key: &Key,
        kind: Kind,
        update: Update,
        asked: UpdateOptions,
    ) -> Result<Option<Fetched>, UpdateError> {
        let value_bytes_max = self.config.value_bytes_max.min(VALUE_BYTES_MAX);
        let mut update = Update {
            precision: asked.precision,
            return_value: asked.return_value,
            bytes_max: value_bytes_max,
            ..update
        };
        let until = self.cluster.env().now() + asked.options.deadline;
        let mut options = Options { retry_elsewhere: update.may_be_done_twice(), ..asked.options.clone() };
        if update.seen.as_ref().is_some_and(totals::are_omitted) && has_resets(&self.service) {
            Box::pin(self.recover_totals(key, &mut update, &options)).await?;
            options.deadline = until.saturating_duration_since(self.cluster.env().now());
        }

        // A new owner may lack the value. It would replicate only the change, and a read of two such replicas would return that.
        let by_first_owner = self.is_moving(key);

        let reply = if update.concerns_counters() && has_resets(&self.service) {
            let request = self.service.update(self.row(key), CounterUpdate { update }).options(options);
            if by_first_owner { request.by_first_owner() } else { request }.await
        } else {
            // An earlier release would store the totals with every removal.
            _ = update.seen.as_mut().map(totals::take);
            let request = self.service.update(self.row(key), update).options(options);
            if by_first_owner { request.by_first_owner() } else { request }.await
        };
        match reply {
            Ok(Updated::Done) => Ok(None),
            Ok(Updated::Facts(facts)) => Ok(Fetched::with_totals(&self.service, &Msg::new(&facts), kind)),
            Ok(Updated::Refused(refusal)) => Err(UpdateError::refused(refusal, value_bytes_max)),
            // An earlier attempt succeeded and reached its quorum. Only the reply was lost.
            Err(RequestError::Repeated) if !asked.return_value => Ok(None),
            Err(RequestError::Repeated) => self.read_back(key, kind, until, asked.options).await,
            Err(error) => Err(error.into()),
        }
    }

    /// Reads the totals that an update's context has omitted, if it may remove a counter.
    async fn recover_totals(
        &self,
        key: &Key,
        update: &mut Update,
        write: &Options,
    ) -> Result<(), UpdateError> {
        let places = update.counter_removals();
        let Some(mut context) = update.seen.clone().filter(|_| !places.is_empty()) else { return Ok(()) };

        let options =
            Options { n: write.n, strict: write.strict, deadline: write.deadline, ..Options::default() };
        let found = self.service.read(self.row(key)).options(options).await?;
        let facts = found.item.unwrap_or_else(|| Msg::new(&Facts::default()));

        facts
            .recover_totals(&mut context, places)
            .map_err(|error| RequestError::Refused(error.to_string()))?;
        update.seen = Some(context);
        Ok(())
    }

    /// Reads the value after an update whose reply was lost. The update succeeded even if this read fails.
    async fn read_back(
        &self,
        key: &Key,
        kind: Kind,
        until: Instant,
        options: Options,
    ) -> Result<Option<Fetched>, UpdateError> {
        let deadline = until.saturating_duration_since(self.cluster.env().now());
        let options = Options { n: options.n, strict: options.strict, deadline, ..Options::default() };
        self.fetch(key, kind, options).await.map_err(|_| RequestError::Repeated.into())
    }
}

/// Whether all members count the resets of counters.
fn has_resets(service: &Service<DtVnode>) -> bool {
    service.member_without::<CounterUpdate>().is_none()
}
