//! Optimistic concurrency control for a function that reads and writes several keys.
//!
//! Writes are buffered, and each read becomes a condition of the commit. A function's result or error reaches the caller
//! only if all that it has read was true at one instant.

use super::{Condition, TransactionError, TransactionItem, item::Location};
use crate::{Bucket, Client, Context, Object, Value, runtime, servers::lock};
use rondel_proto::riak::transaction::{RondelTransactionReq, TransactionOp};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Mutex},
    time::Duration,
};

const RETRY_FOR: Duration = Duration::from_secs(30);
/// The first backoff lasts up to this many failed commits, so that it adapts to the cluster's latency.
const BACKOFF_COMMITS: u32 = 16;
const BACKOFF_MAX: Duration = Duration::from_secs(2);
/// The backoff is divided by the number of conflicts, up to this. A growing one would starve the losers.
const AGING_MAX: u32 = 8;

impl Client {
    /// Runs `function` as a serializable transaction, and returns its result. An error aborts the transaction.
    ///
    /// After a conflict the function runs again, for up to 30 s, so it must have no side effects.
    ///
    /// # Errors
    /// The function's own, or a [`TransactionError`]. The function never runs again while its commit may still succeed.
    pub async fn transact<T, E: From<TransactionError>, F: Future<Output = Result<T, E>>>(
        &self,
        function: impl FnMut(Transaction) -> F,
    ) -> Result<T, E> {
        self.transact_for(RETRY_FOR, function).await
    }

    /// Like [`Client::transact`], but starts no further run after `retry_for`.
    ///
    /// # Errors
    /// As [`Client::transact`].
    pub async fn transact_for<T, E: From<TransactionError>, F: Future<Output = Result<T, E>>>(
        &self,
        retry_for: Duration,
        mut function: impl FnMut(Transaction) -> F,
    ) -> Result<T, E> {
        let began = runtime::now();
        let has_time = |pause: Duration| runtime::now().duration_since(began) + pause < retry_for;

        let mut conflicts = 0;
        let mut run = Run::default();
        loop {
            let transaction = Transaction::new(self, run);
            let shared = transaction.run.clone();
            let result = function(transaction).await;
            run = lock(&shared).take().unwrap_or_default();

            if result.is_err() || run.writes.is_empty() {
                run = match run.validate(self).await? {
                    None => return result,
                    Some(next) if has_time(Duration::ZERO) => next,
                    Some(_) => return Err(TransactionError::Contended.into()),
                };
                continue;
            }

            let sent_at = runtime::now();
            let Err(error) = self.commit(&run.items()).await else { return result };

            conflicts += 1;
            let backoff = (BACKOFF_COMMITS * runtime::now().duration_since(sent_at)).min(BACKOFF_MAX);
            let pause = runtime::jitter(backoff / AGING_MAX.min(conflicts));
            if !matches!(error, TransactionError::Cancelled(_)) || !has_time(pause) {
                return Err(error.into());
            }

            runtime::sleep(pause).await;
            run = Run::default();
        }
    }

    /// Returns the objects of up to 100 keys of consistent buckets, in order, as they all were at one instant.
    ///
    /// # Errors
    /// [`TransactionError::Failed`].
    pub async fn read_together(
        &self,
        keys: &[(&Bucket, impl AsRef<[u8]>)],
    ) -> Result<Vec<Option<Object>>, TransactionError> {
        Transaction::new(self, Run::default()).get_many(keys).await
    }

    async fn read_snapshot(&self, locations: BTreeSet<Location>) -> Result<Objects, TransactionError> {
        if locations.is_empty() {
            return Ok(Objects::new());
        }

        let mut request = RondelTransactionReq::default();
        request.items = locations.iter().map(|location| location.message(TransactionOp::Get)).collect();
        let response = self.call_transaction(request).await?;

        let objects = response.results.into_iter().map(|result| {
            Some(Object { values: vec![Value::of(result.content?)], context: Context(result.vclock) })
        });
        Ok(locations.into_iter().zip(objects).collect())
    }
}

/// The argument of a function that [`Client::transact`] runs. Each key that it reads becomes a condition.
///
/// Its methods panic once that function has returned.
#[derive(Debug)]
pub struct Transaction {
    client: Client,
    /// Shared rather than lent, because the compiler can't prove that the future of an `AsyncFnMut` is `Send`.
    run: Arc<Mutex<Option<Run>>>,
}

impl Transaction {
    /// Returns the key's object, with this transaction's own writes applied.
    ///
    /// # Errors
    /// [`TransactionError::Failed`].
    pub async fn get(
        &self,
        bucket: &Bucket,
        key: impl AsRef<[u8]>,
    ) -> Result<Option<Object>, TransactionError> {
        Ok(self.get_many(&[(bucket, key)]).await?.pop().flatten())
    }

    /// Like [`Transaction::get`] for each key, in one request.
    ///
    /// # Errors
    /// [`TransactionError::Failed`].
    pub async fn get_many(
        &self,
        keys: &[(&Bucket, impl AsRef<[u8]>)],
    ) -> Result<Vec<Option<Object>>, TransactionError> {
        let locations: Vec<_> = keys.iter().map(|(bucket, key)| Location::new(bucket, key)).collect();
        let missing =
            self.with_run(|run| locations.iter().filter(|location| !run.knows(location)).cloned().collect());
        let snapshot = self.client.read_snapshot(missing).await?;

        self.with_run(|run| {
            run.fill_cache(snapshot);
            Ok(locations.into_iter().map(|location| run.read(location)).collect())
        })
    }

    /// Replaces the key's value when the transaction commits.
    pub fn put(&self, bucket: &Bucket, key: impl AsRef<[u8]>, value: impl Into<Value>) {
        self.with_run(|run| run.writes.insert(Location::new(bucket, key), Some(value.into())));
    }

    /// Deletes the key's value, if any, when the transaction commits.
    pub fn delete(&self, bucket: &Bucket, key: impl AsRef<[u8]>) {
        self.with_run(|run| run.writes.insert(Location::new(bucket, key), None));
    }

    fn new(client: &Client, run: Run) -> Self {
        Self { client: client.clone(), run: Arc::new(Mutex::new(Some(run))) }
    }

    fn with_run<T>(&self, access: impl FnOnce(&mut Run) -> T) -> T {
        access(lock(&self.run).as_mut().expect("a transaction is used only until its function returns"))
    }
}

type Objects = BTreeMap<Location, Option<Object>>;

/// The reads and writes of one run of a function.
#[derive(Debug, Default)]
struct Run {
    cache: Objects,
    /// How many requests have filled the cache. The results of a single one are consistent.
    requests: usize,
    /// The cached keys that the function has seen.
    reads: BTreeSet<Location>,
    /// The value of each put, or `None` for a delete.
    writes: BTreeMap<Location, Option<Value>>,
}

impl Run {
    fn knows(&self, location: &Location) -> bool {
        self.cache.contains_key(location) || self.writes.contains_key(location)
    }

    fn fill_cache(&mut self, snapshot: Objects) {
        self.requests += usize::from(!snapshot.is_empty());
        // If a concurrent call has read a key meanwhile, its version stays.
        for (location, object) in snapshot {
            self.cache.entry(location).or_insert(object);
        }
    }

    fn read(&mut self, location: Location) -> Option<Object> {
        if let Some(written) = self.writes.get(&location) {
            return Some(Object { values: vec![written.clone()?], context: Context::default() });
        }

        let object = self.cache.get(&location).cloned().flatten();
        self.reads.insert(location);
        object
    }

    /// Returns `None` if the reads are consistent. Otherwise it returns the next run, which has a snapshot of the same
    /// keys, so that writers can't starve a reader.
    async fn validate(&self, client: &Client) -> Result<Option<Self>, TransactionError> {
        if self.requests <= 1 {
            return Ok(None);
        }

        let mut next = Self::default();
        next.fill_cache(client.read_snapshot(self.reads.clone()).await?);
        let has_changed = self.reads.iter().any(|location| self.version(location) != next.version(location));
        Ok(has_changed.then_some(next))
    }

    fn items(&self) -> Vec<TransactionItem> {
        let only_read = self.reads.iter().filter(|location| !self.writes.contains_key(location));
        let checks = only_read.map(|location| location.item(TransactionOp::Check, self.version(location)));

        let writes = self.writes.iter().map(|(location, written)| {
            let condition =
                if self.reads.contains(location) { self.version(location) } else { Condition::Any };
            match written {
                Some(value) => location.put(value.clone(), condition),
                None => location.item(TransactionOp::Delete, condition),
            }
        });
        checks.chain(writes).collect()
    }

    fn version(&self, location: &Location) -> Condition {
        match self.cache.get(location) {
            Some(Some(object)) => Condition::Version(object.context.clone()),
            _ => Condition::Absent,
        }
    }
}
