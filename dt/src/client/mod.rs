//! The client: what an edge, or an embedding application, asks of the service.

mod backup;
mod error;
mod handles;
mod list;

pub use backup::WholeValues;
pub use error::UpdateError;
pub use handles::{CounterKey, GsetKey, HllKey, MapKey, SetKey};
pub use list::{ListError, Names};

use crate::{
    command::{Update, Updated},
    context::Context,
    facts::{ArchivedFacts, At, FactPlace},
    key::Key,
    kinds::{Change, Kind, PRECISION_DEFAULT, Value},
    limits,
    vnode::DtVnode,
};
use rondel_core::{
    Cluster,
    causal::Entries,
    proto::Msg,
    request::{ITEM_BYTES_MAX, Options, RequestError, Service, Total},
};
use std::{
    sync::Arc,
    time::{Duration, Instant},
};
use tokio::sync::{Semaphore, SemaphorePermit};

/// The largest value: what fits into one message between nodes.
pub const VALUE_BYTES_MAX: u64 = (ITEM_BYTES_MAX as u64) - (64 << 10);

/// The memory that a client's large updates take together while they are under way.
const UPDATES_BYTES_MAX: usize = 256 << 20;
/// Updates up to this size do not count towards [`UPDATES_BYTES_MAX`].
const SMALL_UPDATE_BYTES: u64 = 64 << 10;

/// What all requests of a client have in common.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Config {
    /// The largest value as it is stored; at most [`VALUE_BYTES_MAX`], which is also the default. An update of a collection
    /// costs time for all of it.
    pub value_bytes_max: u64,
}

impl Default for Config {
    fn default() -> Self {
        Self { value_bytes_max: VALUE_BYTES_MAX }
    }
}

/// How to update. The default is a quorum of copies on disk.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct UpdateOptions {
    /// What the client has seen, and so what it can remove. Without it removals concern what the replica knows that carries
    /// them out, and to remove what is not there is an error.
    pub context: Option<Context>,
    /// Give back the value as the coordinator has it afterwards.
    pub return_value: bool,
    /// How exact HyperLogLogs are: 4 to 16.
    pub precision: u8,
    /// How many replicas, of which kind, by when.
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
    /// What an update needs to remove any of it.
    pub context: Context,
}

impl Fetched {
    fn of(facts: &ArchivedFacts, kind: Kind) -> Option<Self> {
        let at = At::find(facts, &FactPlace::of(kind))?;
        Some(Self { value: Value::read(kind, at), context: Context(facts.vector.to_vector()) })
    }
}

/// A client of the service, on a node of its cluster. Cheap to clone.
#[derive(Debug, Clone)]
pub struct Client {
    service: Service<DtVnode>,
    cluster: Cluster,
    config: Config,
    /// One permit for each byte of large updates.
    budget: Arc<Semaphore>,
}

impl Client {
    /// A client on this node.
    ///
    /// # Panics
    /// If the node was not given the service: `builder.service::<DtVnode>(())`.
    #[must_use]
    pub fn new(cluster: &Cluster, config: Config) -> Self {
        let budget = Arc::new(Semaphore::new(UPDATES_BYTES_MAX));
        Self { service: cluster.service(), cluster: cluster.clone(), config, budget }
    }

    /// How many values there are in buckets whose rows begin so, and how many bytes they take with their keys.
    ///
    /// # Errors
    /// [`RequestError::NotServing`], also while no member has counted its values yet.
    pub async fn totals(&self, prefixes: &[Vec<u8>]) -> Result<Vec<Total>, RequestError> {
        self.service.totals(prefixes).await
    }

    /// Reads a value of a type: `None` if the key holds none.
    ///
    /// # Errors
    /// [`RequestError`]. Nothing was changed; trying again is harmless.
    pub async fn fetch(
        &self,
        key: &Key,
        kind: Kind,
        options: Options,
    ) -> Result<Option<Fetched>, RequestError> {
        let found = self.service.read(key.row()).options(options).await?;
        Ok(found.item.and_then(|facts| Fetched::of(&facts, kind)))
    }

    /// Changes a value, which need not exist. Gives it back if that was asked for.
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

    /// Whether a change would only remove from the value of a key, or assign texts that are no longer, according to a read.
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
        let found = self.service.read(key.row()).options(options).await?;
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

    /// Deletes what the context has seen of a value, or what the replica knows that carries it out.
    ///
    /// # Errors
    /// As [`Client::update`].
    pub async fn delete(&self, key: &Key, asked: UpdateOptions) -> Result<(), UpdateError> {
        let options = Options { frees_room: true, ..asked.options };
        let update = Update::delete(asked.context.map(|context| context.0));
        let asked = UpdateOptions { context: None, return_value: false, options, ..asked };
        self.run(key, Kind::Map, update, asked).await.map(drop)
    }

    /// Lets only the first `n` slots hold a value that was written for more. False if it must be tried again: see
    /// [`Service::hold_in_fewer`].
    ///
    /// # Errors
    /// [`RequestError`]; nothing was changed.
    pub async fn hold_in_fewer(&self, key: &Key, n: u8) -> Result<bool, RequestError> {
        self.service.hold_in_fewer(key.row(), n).await
    }

    async fn run(
        &self,
        key: &Key,
        kind: Kind,
        update: Update,
        asked: UpdateOptions,
    ) -> Result<Option<Fetched>, UpdateError> {
        let value_bytes_max = self.config.value_bytes_max.min(VALUE_BYTES_MAX);
        let update = Update {
            precision: asked.precision,
            return_value: asked.return_value,
            bytes_max: value_bytes_max,
            ..update
        };
        let until = self.cluster.env().now() + asked.options.deadline;
        let options = Options { retry_elsewhere: update.may_be_done_twice(), ..asked.options.clone() };
        match self.service.update(key.row(), update).options(options).await {
            Ok(Updated::Done) => Ok(None),
            Ok(Updated::Facts(facts)) => Ok(Fetched::of(&Msg::new(&facts), kind)),
            Ok(Updated::Refused(refusal)) => Err(UpdateError::refused(refusal, value_bytes_max)),
            // It was done by an earlier try, and has been made sure of; only the answer is gone.
            Err(RequestError::Repeated) if !asked.return_value => Ok(None),
            Err(RequestError::Repeated) => self.read_back(key, kind, until, asked.options).await,
            Err(error) => Err(error.into()),
        }
    }

    /// The value after an update whose answer was lost. Whatever ails this read, the update is done.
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
