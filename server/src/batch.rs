//! Scheduling of the items of a batch, for both client interfaces.
//!
//! All items run concurrently in the caller's task, each as an ordinary operation. So permissions, quotas, rate limits
//! and fair queuing apply to each key. An outcome of `Ok(None)` means "ask again": the item has had no effect.

use crate::admission::{RequestMemory, client_name};
use futures_util::{StreamExt as _, stream::FuturesUnordered};
use parking_lot::Mutex;
use rondel_access::Principal;
use rondel_core::env::Env;
use rondel_kv::Fetched;
use rondel_spool::{Budget, Reservation};
use std::{
    collections::BTreeMap,
    sync::Arc,
    sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed},
    time::Duration,
};

/// The most bytes of objects in a response, unless it has only one.
const RESPONSE_BYTES_MAX: usize = 8 << 20;
/// The reads in flight before the size of any object is known.
const READS_AT_FIRST: usize = 8;
/// The most reads in flight. It bounds the memory if large objects follow small ones.
const READS_MAX: usize = 64;
/// The bytes that a sibling, or an entry of its metadata, takes in a response besides its content.
const ENTRY_BYTES: usize = 64;
/// The least time that finished reads of independent callers wait for the next one.
const STRAGGLER_WAIT_MIN: Duration = Duration::from_millis(25);

/// The outcome of an item; `Ok(None)` if the client must send it again.
pub(crate) type Outcome<T, E> = Result<Option<T>, E>;

/// The size limit of one response. Only one task uses it; the atomics make that task `Send`.
#[derive(Default)]
pub(crate) struct ResponseBudget {
    used: AtomicUsize,
    /// The largest object so far, whether or not it has fit.
    largest: AtomicUsize,
    /// The memory that covers the objects while the other reads run, and the client whose share it is.
    memory: Option<(Arc<Budget>, Principal)>,
    reservations: Mutex<Vec<Reservation>>,
    /// The response has an object that no memory covers, and so must wait for nothing.
    is_overdrawn: AtomicBool,
}

impl ResponseBudget {
    pub(crate) fn new(memory: Option<&Arc<Budget>>, who: &Principal) -> Self {
        Self { memory: memory.map(|memory| (Arc::clone(memory), who.clone())), ..Self::default() }
    }

    /// Reserves room for an object, and returns whether it fits. The first always does, so that every batch makes
    /// progress.
    pub(crate) fn admit(&self, object: &Fetched) -> bool {
        self.admit_if(object, self.used.load(Relaxed) == 0)
    }

    /// As [`Self::admit`], for a response that needs a certain object, whichever read ends first.
    pub(crate) fn admit_if(&self, object: &Fetched, is_needed: bool) -> bool {
        let contents = object.siblings.iter().map(|sibling| &sibling.content);
        let bytes: usize = contents
            .map(|content| {
                let entries = 1 + content.user_metadata.len() + content.indexes.len() + content.links.len();
                content.bytes() + entries * ENTRY_BYTES
            })
            .sum();
        self.largest.fetch_max(bytes, Relaxed);
        let used = self.used.load(Relaxed);
        let fits = (used == 0 || used + bytes <= RESPONSE_BYTES_MAX) && self.reserve(used, bytes);
        if !fits && is_needed {
            self.is_overdrawn.store(true, Relaxed);
        }
        if fits || is_needed {
            self.used.store(used + bytes, Relaxed);
        }
        fits || is_needed
    }

    /// Covers `bytes` beyond those `used` if memory is free now. Waiting for more while holding some could deadlock.
    fn reserve(&self, used: usize, bytes: usize) -> bool {
        let beyond_small = (used + bytes).saturating_sub(RequestMemory::SMALL_BYTES).min(bytes);
        let Some((memory, who)) = self.memory.as_ref().filter(|_| beyond_small > 0) else { return true };

        let Some(reservation) = memory.try_working_memory_for(&client_name(who), beyond_small) else {
            self.close();
            return false;
        };
        self.reservations.lock().push(reservation);
        true
    }

    /// Keeps further reads from starting. The running ones still get their room.
    pub(crate) fn close(&self) {
        self.largest.store(usize::MAX, Relaxed);
    }

    /// How many more objects fit if each is as large as the largest so far.
    fn objects_left(&self) -> usize {
        RESPONSE_BYTES_MAX.saturating_sub(self.used.load(Relaxed)) / self.largest.load(Relaxed).max(1)
    }
}

/// Runs reads that share `budget`, and returns their outcomes in order. Reads whose objects are unlikely to fit are not
/// started.
///
/// With a `straggler_clock`, the reads belong to independent callers, so the slow ones are abandoned once others have
/// finished. The wait grows with the batch's age, so that a busy node does not take its own slowness for that of a key.
pub(crate) async fn read_all<I, T, E, F: Future<Output = Outcome<T, E>>>(
    items: Vec<I>,
    budget: &ResponseBudget,
    straggler_clock: Option<&Env>,
    read: impl Fn(I) -> F,
) -> Vec<Outcome<T, E>> {
    let mut outcomes: Vec<_> = items.iter().map(|_| Ok(None)).collect();
    let mut waiting = items.into_iter().enumerate();
    let mut running = FuturesUnordered::new();
    let mut window = READS_AT_FIRST;
    let clock = straggler_clock.map(|env| (env, env.now()));
    let mut has_results = false;

    loop {
        while running.len() < window
            && let Some((index, item)) = waiting.next()
        {
            running.push(numbered(index, read(item)));
        }

        let next = match clock {
            Some((env, began)) => {
                let wait = env.now().saturating_duration_since(began).max(STRAGGLER_WAIT_MIN);
                env.timeout(wait, running.next()).await.ok()
            }
            None => Some(running.next().await),
        };
        match next {
            Some(Some((index, outcome))) => {
                outcomes[index] = outcome;
                has_results = true;
            }
            // The first reads may all be slow, and must not keep the others from starting.
            None if !has_results => {}
            Some(None) | None => return outcomes,
        }
        if budget.is_overdrawn.load(Relaxed) {
            return outcomes;
        }
        window = (window + READS_AT_FIRST).min(READS_MAX).min(budget.objects_left());
    }
}

async fn numbered<F: Future>(index: usize, future: F) -> (usize, F::Output) {
    (index, future.await)
}

/// Runs writes, and returns their outcomes in order. Items with equal keys run one after the other. Once one of them
/// has failed, the rest do not run, so that the client can retry them in order.
pub(crate) async fn write_all<K: Ord, I, T, E, F: Future<Output = Result<T, E>>>(
    items: Vec<(Option<K>, I)>,
    write: impl Fn(I) -> F,
) -> Vec<Outcome<T, E>> {
    let mut outcomes: Vec<_> = items.iter().map(|_| Ok(None)).collect();
    // A `Vec` of these large futures would take megabytes of fresh memory for each batch.
    let mut running = FuturesUnordered::new();
    for chain in chains_by_key(items) {
        running.push(write_in_order(chain, &write));
    }
    while let Some(chain) = running.next().await {
        for (index, outcome) in chain {
            outcomes[index] = outcome.map(Some);
        }
    }
    outcomes
}

/// Groups the items by key, each with its index. An item without a key is a group of its own.
fn chains_by_key<K: Ord, I>(items: Vec<(Option<K>, I)>) -> Vec<Vec<(usize, I)>> {
    let (mut chains, mut chain_of) = (Vec::<Vec<_>>::new(), BTreeMap::new());
    for (index, (key, item)) in items.into_iter().enumerate() {
        let chain = key.map_or(chains.len(), |key| *chain_of.entry(key).or_insert(chains.len()));
        match chains.get_mut(chain) {
            Some(chain) => chain.push((index, item)),
            None => chains.push(vec![(index, item)]),
        }
    }
    chains
}

async fn write_in_order<I, T, E, F: Future<Output = Result<T, E>>>(
    chain: Vec<(usize, I)>,
    write: &impl Fn(I) -> F,
) -> Vec<(usize, Result<T, E>)> {
    let mut outcomes = Vec::with_capacity(chain.len());
    for (index, item) in chain {
        let outcome = write(item).await;
        let has_failed = outcome.is_err();
        outcomes.push((index, outcome));
        if has_failed {
            break;
        }
    }
    outcomes
}
