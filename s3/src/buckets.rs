//! Operations on buckets, and each node's cache of them.
//!
//! Rows are stored under the bucket's id, so a new bucket inherits nothing from a deleted one of its name.
//!
//! A deletion marks the bucket as closing, lists it, and removes it only if its token is unchanged. A put reads the
//! bucket again after its commit and clears the mark, or removes its object and fails if the bucket is gone. Otherwise
//! a put could be acknowledged into a deleted bucket.
//!
//! A change is acknowledged only once all caches have expired, so that an acknowledged policy or versioning state holds
//! on every node. This rule alone assumes that monotonic clocks run at about the same rate.

use crate::{
    Bucket, BucketSummary, Error, ListRequest, Owner, Settings, Store, Versioning,
    bucket::{IDS, Replace, index_field},
    chunk::malformed_entry,
};
use parking_lot::Mutex;
use rondel_core::{
    proto::{Msg, Wire as _},
    register::{RegisterError, Versioned},
    request::{IndexEntry, IndexQuery},
};
use rustc_hash::FxHashMap;
use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::{Duration, Instant},
};

/// How long a node uses a bucket that it has read, counted from the start of the read.
const CACHE_TTL: Duration = Duration::from_millis(200);
/// A change is acknowledged this long after its commit, when no node has the old value cached.
const CHANGE_DELAY: Duration = Duration::from_millis(220);
/// The cache is cleared when it has this many names.
const CACHED_MAX: usize = 1_024;
/// The maximum size of a bucket with all of its settings.
const BUCKET_BYTES_MAX: usize = 1 << 20;
/// How often a change is attempted while other changes of the bucket win.
const ATTEMPTS_MAX: usize = 32;

/// The buckets that this node has read recently, by name.
#[derive(Default)]
pub(crate) struct BucketCache(Mutex<FxHashMap<String, Arc<Slot>>>);

/// Shares the reads of one bucket between requests.
#[derive(Default)]
struct Slot {
    reads_begun: AtomicU64,
    /// Held during a read.
    reader: tokio::sync::Mutex<()>,
    last: Mutex<Option<Reading>>,
}

#[derive(Clone)]
struct Reading {
    /// The value of [`Slot::reads_begun`] that this read has set.
    number: u64,
    started: Instant,
    bucket: Option<Arc<Bucket>>,
}

impl BucketCache {
    fn slot(&self, name: &str) -> Arc<Slot> {
        let mut slots = self.0.lock();
        if let Some(slot) = slots.get(name) {
            return slot.clone();
        }
        if slots.len() >= CACHED_MAX {
            slots.clear();
        }
        slots.entry(name.to_owned()).or_default().clone()
    }
}

impl Slot {
    fn last(&self) -> Option<Reading> {
        self.last.lock().clone()
    }
}

impl Store {
    /// Returns a bucket, usually from this node's cache. It reflects every change that was acknowledged before the call.
    ///
    /// # Errors
    /// [`Error::NoSuchBucket`].
    pub async fn bucket(&self, name: &str) -> Result<Arc<Bucket>, Error> {
        let slot = self.0.bucket_cache.slot(name);
        let cached = slot.last().filter(|last| self.env().now() < last.started + CACHE_TTL);
        match cached.and_then(|last| last.bucket) {
            Some(bucket) => Ok(bucket),
            None => self.read_bucket(name, &slot).await?.ok_or(Error::NoSuchBucket),
        }
    }

    /// Returns the result of a read that began after this call. All callers that wait share one.
    async fn read_bucket(&self, name: &str, slot: &Slot) -> Result<Option<Arc<Bucket>>, Error> {
        let (registers, begun) = (self.bucket_registers()?, slot.reads_begun.load(Ordering::SeqCst));
        let shared = || slot.last().filter(|last| last.number > begun).map(|last| last.bucket);
        let read = async {
            let _reader = slot.reader.lock().await;
            if let Some(bucket) = shared() {
                return Ok(bucket);
            }
            let (number, started) = (slot.reads_begun.fetch_add(1, Ordering::SeqCst) + 1, self.env().now());
            let bucket = registers.get(name).await?.map(|found| Arc::new(found.value));
            if let Some(bucket) = bucket.as_ref().filter(|it| it.documents.contains_key(Settings::DOCUMENT)) {
                self.0.outbox.remember_name(bucket.id, name);
            }
            let reading = Reading { number, started, bucket: bucket.clone() };
            *slot.last.lock() = Some(reading);
            Ok(bucket)
        };
        // Failed reads are not shared, so the wait for them needs its own bound.
        let read = self.env().timeout(crate::store::REQUEST_TIMEOUT, read).await;
        read.unwrap_or_else(|_| Err(RegisterError::Unavailable.into()))
    }

    /// Creates a bucket. The caller validates the name. Versioning is enabled if the [`Settings`] in `documents` need it.
    ///
    /// # Errors
    /// [`Error::BucketExists`].
    pub async fn create_bucket(
        &self,
        name: &str,
        owner: Owner,
        documents: BTreeMap<String, String>,
    ) -> Result<Arc<Bucket>, Error> {
        let bucket = Bucket {
            name: name.to_owned(),
            id: self.env().random_u64(),
            owner,
            created_ms: self.env().unix_ms(),
            versioning: if Settings::of(&documents).needs_versioning() {
                Versioning::Enabled
            } else {
                Versioning::Off
            },
            lifecycle: Vec::new(),
            documents,
            is_closing: false,
        };
        check_size(&bucket)?;
        let registers = self.bucket_registers()?;
        self.admit_settings(&Settings::default(), &bucket).await?;

        for _ in 0..ATTEMPTS_MAX {
            match registers.create(name, &bucket).await {
                Ok(_) => return Ok(Arc::new(bucket)),
                Err(RegisterError::Conflict) => {}
                Err(error) => return Err(error.into()),
            }
            if let Some(found) = registers.get(name).await? {
                return Err(Error::BucketExists(found.value.owner));
            }
        }
        Err(Error::Overloaded)
    }

    /// Changes a bucket's settings atomically. `change` may be called several times, and can't change the name or id.
    ///
    /// # Errors
    /// [`Error::NoSuchBucket`], also if another bucket has the name now. [`Error::Invalid`] if the [`Settings`] are
    /// inconsistent, or turn object lock off.
    pub async fn update_bucket(&self, bucket: &Bucket, change: impl Fn(&mut Bucket)) -> Result<(), Error> {
        self.replace_bucket(bucket, false, |held| {
            change(held);
            (held.name, held.id) = (bucket.name.clone(), bucket.id);
        })
        .await?;
        self.outlast_caches().await;
        Ok(())
    }

    /// Deletes an empty bucket, and aborts its multipart uploads.
    ///
    /// # Errors
    /// [`Error::BucketNotEmpty`], [`Error::NoSuchBucket`].
    pub async fn delete_bucket(&self, bucket: &Bucket) -> Result<(), Error> {
        self.delete_bucket_after(bucket, || std::future::ready(Ok(()))).await?
    }

    /// As [`Store::delete_bucket`], and runs `prepare` once the bucket is found empty, before its name becomes free.
    /// `prepare` may run several times, and a concurrent write may still keep the bucket.
    ///
    /// # Errors
    /// As [`Store::delete_bucket`]. The inner error is that of `prepare`, after which the bucket stays.
    pub async fn delete_bucket_after<E, F: Future<Output = Result<(), E>>>(
        &self,
        bucket: &Bucket,
        prepare: impl Fn() -> F,
    ) -> Result<Result<(), E>, Error> {
        for _ in 0..ATTEMPTS_MAX {
            self.require_empty(bucket).await?;
            let token = self.replace_bucket(bucket, true, |held| held.is_closing = true).await?;
            // A put that this listing misses sees the flag afterwards, and changes the token.
            self.require_empty(bucket).await?;
            if let Err(error) = prepare().await {
                return Ok(Err(error));
            }
            self.record_origin(bucket).await?;

            match self.bucket_registers()?.remove(&bucket.name, token).await {
                Ok(()) => {}
                Err(RegisterError::Conflict) => continue,
                Err(error) => return Err(error.into()),
            }
            let (store, id) = (self.clone(), bucket.id);
            self.env().spawn("s3-purge", async move {
                if let Err(error) = store.purge_uploads(id).await {
                    tracing::debug!(%error, "the uploads of a deleted bucket are left to the sweep");
                }
            });
            self.outlast_caches().await;
            return Ok(Ok(()));
        }
        Err(Error::Overloaded)
    }

    /// Returns the buckets of the user with this id, or all buckets, sorted by name.
    ///
    /// # Errors
    /// [`Error::Unavailable`] if a partition has no majority.
    pub async fn list_buckets(&self, owner: Option<u64>) -> Result<Vec<BucketSummary>, Error> {
        let mut buckets = BTreeMap::new();
        for entry in self.bucket_entries(index_field(owner)).await? {
            let summary = Msg::<BucketSummary>::from_bytes(entry.term).map_err(|_| malformed_entry())?;
            buckets.insert(entry.key, summary.to_owned());
        }
        Ok(buckets.into_values().collect())
    }

    /// Returns the id of every bucket that exists throughout the call, in ascending order.
    pub(crate) async fn bucket_ids(&self) -> Result<Vec<u64>, Error> {
        let id = |entry: IndexEntry| {
            entry.term.first_chunk().map(|id| u64::from_be_bytes(*id)).ok_or_else(malformed_entry)
        };
        self.bucket_entries(IDS.to_vec()).await?.into_iter().map(id).collect()
    }

    pub(crate) async fn bucket_entries(&self, field: Vec<u8>) -> Result<Vec<IndexEntry>, Error> {
        let (mut query, mut entries) =
            (IndexQuery { field: field.into(), ..IndexQuery::default() }, Vec::new());
        loop {
            let page = self.bucket_registers()?.query(&query).await?;
            entries.extend(page.entries);
            if !page.more {
                return Ok(entries);
            }
            query.after = entries.last().cloned();
        }
    }

    /// Confirms that a bucket still exists after a write to it, and cancels any deletion that may have missed the write.
    pub(crate) async fn confirm_bucket(&self, bucket: &Bucket) -> Result<(), Error> {
        let slot = self.0.bucket_cache.slot(&bucket.name);
        let held = self.read_bucket(&bucket.name, &slot).await?.filter(|held| held.id == bucket.id);
        if held.ok_or(Error::NoSuchBucket)?.is_closing {
            self.replace_bucket(bucket, true, |held| held.is_closing = false).await?;
        }
        Ok(())
    }

    async fn require_empty(&self, bucket: &Bucket) -> Result<(), Error> {
        let page =
            self.list_versions(bucket, &ListRequest { limit: 1, ..ListRequest::default() }, None).await?;
        if page.items.is_empty() { Ok(()) } else { Err(Error::BucketNotEmpty) }
    }

    /// Changes a bucket by compare-and-set, and returns its token. A change without effect writes nothing.
    async fn replace_bucket(
        &self,
        bucket: &Bucket,
        frees_room: bool,
        change: impl Fn(&mut Bucket),
    ) -> Result<u64, Error> {
        let registers = self.bucket_registers()?;
        let registers = if frees_room { registers.frees_room() } else { registers };
        for _ in 0..ATTEMPTS_MAX {
            let found = registers.get(&bucket.name).await?.filter(|found| found.value.id == bucket.id);
            let Versioned { value: held, token, .. } = found.ok_or(Error::NoSuchBucket)?;
            let mut changed = held.clone();
            change(&mut changed);
            if changed == held {
                return Ok(token);
            }
            check_size(&changed)?;
            let before = held.settings();
            self.admit_settings(&before, &changed).await?;

            let epoch = before.next_destination_epoch(&changed.settings());
            if changed.settings().destination_epoch < epoch {
                changed.change_settings(|settings| settings.destination_epoch = epoch);
            }
            if let Some(token) = registers.alter(&bucket.name, &Replace { token, bucket: changed }).await? {
                return Ok(token);
            }
        }
        Err(Error::Overloaded)
    }

    /// Waits until no node can have the old bucket cached. An acknowledged change could otherwise be ignored.
    async fn outlast_caches(&self) {
        self.env().sleep(CHANGE_DELAY).await;
    }
}

fn check_size(bucket: &Bucket) -> Result<(), Error> {
    if bucket.encode().len() > BUCKET_BYTES_MAX {
        return Err(Error::Invalid(format!(
            "the settings of a bucket are limited to {BUCKET_BYTES_MAX} bytes"
        )));
    }
    Ok(())
}
