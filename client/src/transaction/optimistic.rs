//! Optimistic concurrency control for a function that reads and writes several keys.
//!
//! Writes are buffered, and each read becomes a condition of the commit. A function's result or error reaches the caller
//! only if all that it has read was true at one instant.

use super::{Addition, Condition, TransactionError, TransactionItem, item::Location, turn::Turn};
use crate::{Bucket, Client, Context, Object, Value, runtime};
use parking_lot::Mutex;
use rondel_proto::riak::transaction::{RondelTransactionReq, TransactionOp};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::{Duration, UNIX_EPOCH},
};

const RETRY_FOR: Duration = Duration::from_secs(60);
/// Without a turn, the first backoff lasts up to this many failed commits, so that it adapts to the cluster's latency.
const BACKOFF_COMMITS: u32 = 16;
const BACKOFF_MAX: Duration = Duration::from_secs(2);
/// The backoff is divided by the number of conflicts, up to this. A growing one would starve the losers.
const AGING_MAX: u32 = 8;

impl Client {
    /// Runs `function` as a serializable transaction, and returns its result. An error aborts the transaction.
    ///
    /// After a conflict the function waits for its turn at the changed keys and runs again, for up to 60 s. So it must
    /// have no side effects.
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
        function: impl FnMut(Transaction) -> F,
    ) -> Result<T, E> {
        let mut turn = Turn::new(self);
        let result = self.run_in_turns(retry_for, &mut turn, function).await;
        turn.end().await;
        result
    }

    async fn run_in_turns<T, E: From<TransactionError>, F: Future<Output = Result<T, E>>>(
        &self,
        retry_for: Duration,
        turn: &mut Turn,
        mut function: impl FnMut(Transaction) -> F,
    ) -> Result<T, E> {
        let began = runtime::now();
        let time_left = || retry_for.saturating_sub(runtime::now().duration_since(began));

        let mut conflicts = 0;
        let mut run = Run::default();
        loop {
            let run_began = runtime::now();
            let transaction = Transaction::new(self, run);
            let shared = transaction.run.clone();
            let result = function(transaction).await;
            run = shared.lock().take().unwrap_or_default();
            run.check_adds()?;

            if result.is_err() || (run.writes.is_empty() && run.adds.is_empty()) {
                run = match run.validate(self).await? {
                    None => return result,
                    Some(next) if !time_left().is_zero() => next,
                    Some(_) => return Err(TransactionError::Contended.into()),
                };
                continue;
            }

            let mut request = RondelTransactionReq::default();
            request.items = run.items().into_iter().map(|item| item.0).collect();
            request.ticket = turn.ticket();
            let sent_at = runtime::now();
            let Err(error) = self.call_transaction(request).await else {
                turn.committed(|location| run.uses(location));
                return result;
            };

            let changed = changed_keys(&error);
            if changed.is_empty() || time_left().is_zero() {
                return Err(error.into());
            }

            conflicts += 1;
            let failed_at = runtime::now();
            if !turn.take(changed, 2 * failed_at.duration_since(run_began), time_left()).await {
                let backoff = (BACKOFF_COMMITS * failed_at.duration_since(sent_at)).min(BACKOFF_MAX);
                let pause = runtime::jitter(backoff / AGING_MAX.min(conflicts));
                if pause >= time_left() {
                    return Err(error.into());
                }
                runtime::sleep(pause).await;
            }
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

/// Returns the keys whose reads a commit has found stale. Only then can another run end differently.
fn changed_keys(error: &TransactionError) -> Vec<Location> {
    let TransactionError::Cancelled(failed) = error else { return Vec::new() };
    failed.iter().filter(|failed| !failed.is_add()).map(Location::of_failed).collect()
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
        let value = Value { expires_at: None, ..value.into() };
        self.with_run(|run| run.writes.insert(Location::new(bucket, key), Some(value)));
    }

    /// Like [`Transaction::put`], but reads the key. If it has a value, only the bytes are replaced: its content type,
    /// metadata, index terms and expiry stay.
    ///
    /// # Errors
    /// [`TransactionError::Failed`].
    pub async fn put_keeping_metadata(
        &self,
        bucket: &Bucket,
        key: impl AsRef<[u8]>,
        value: impl Into<Value>,
    ) -> Result<(), TransactionError> {
        let location = Location::new(bucket, key);
        let given: Value = value.into();
        let value = match self.get(bucket, location.key.clone()).await? {
            Some(held) => Value { bytes: given.bytes, ..held.value().clone() },
            None => Value { expires_at: None, ..given },
        };

        self.with_run(|run| run.writes.insert(location, Some(value)));
        Ok(())
    }

    /// Adds to the key's integer when the transaction commits. This reads nothing, and so causes no conflict.
    ///
    /// A sum out of bounds ends the transaction with [`TransactionError::Cancelled`], and any other use of the same key
    /// with [`TransactionError::MixedAdd`].
    pub fn add(&self, bucket: &Bucket, key: impl AsRef<[u8]>, addition: impl Into<Addition>) {
        self.with_run(|run| run.adds.push((Location::new(bucket, key), addition.into())));
    }

    /// Deletes the key's value, if any, when the transaction commits.
    pub fn delete(&self, bucket: &Bucket, key: impl AsRef<[u8]>) {
        self.with_run(|run| run.writes.insert(Location::new(bucket, key), None));
    }

    fn new(client: &Client, run: Run) -> Self {
        Self { client: client.clone(), run: Arc::new(Mutex::new(Some(run))) }
    }

    fn with_run<T>(&self, access: impl FnOnce(&mut Run) -> T) -> T {
        access(self.run.lock().as_mut().expect("a transaction is used only until its function returns"))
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
    /// The value of each put, or `None` for a delete. A value has an expiry time only if it is to keep it.
    writes: BTreeMap<Location, Option<Value>>,
    adds: Vec<(Location, Addition)>,
}

impl Run {
    fn knows(&self, location: &Location) -> bool {
        self.cache.contains_key(location) || self.writes.contains_key(location)
    }

    fn uses(&self, location: &Location) -> bool {
        self.reads.contains(location) || self.writes.contains_key(location)
    }

    fn check_adds(&self) -> Result<(), TransactionError> {
        let mut added = BTreeSet::new();
        for (location, _) in &self.adds {
            if self.uses(location) || !added.insert(location) {
                return Err(TransactionError::MixedAdd(location.key.clone()));
            }
        }
        Ok(())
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
                Some(value) => put_with_expiry(location, value, condition),
                None => location.item(TransactionOp::Delete, condition),
            }
        });
        let adds = self.adds.iter().map(|(location, addition)| location.add(*addition));
        checks.chain(writes).chain(adds).collect()
    }

    fn version(&self, location: &Location) -> Condition {
        match self.cache.get(location) {
            Some(Some(object)) => Condition::Version(object.context.clone()),
            _ => Condition::Absent,
        }
    }
}

fn put_with_expiry(location: &Location, value: &Value, condition: Condition) -> TransactionItem {
    let mut item = location.put(value.clone(), condition);
    if let Some(content) = &mut item.0.content {
        let since_epoch = value.expires_at.and_then(|at| at.duration_since(UNIX_EPOCH).ok());
        content.expires_at_ms = since_epoch.and_then(|since| u64::try_from(since.as_millis()).ok());
    }
    item
}
