//! Working memory, of which no client can take all.

use parking_lot::Mutex;
use rustc_hash::FxHashMap;
use std::{pin::pin, sync::Arc};
use tokio::sync::Notify;

/// A client may hold this many times as much as it leaves free: three quarters alone, and three sevenths beside one other.
const HELD_PER_FREE: usize = 3;

/// Memory in shares. A request that waits holds up only its own client, and those that hold memory already.
pub(crate) struct SharedMemory {
    capacity: usize,
    state: Mutex<State>,
    changed: Notify,
}

// The released API is unwind safe, which the locks of `parking_lot` are not.
impl std::panic::RefUnwindSafe for SharedMemory {}

#[derive(Default)]
struct State {
    used: usize,
    clients: FxHashMap<Arc<str>, Client>,
}

#[derive(Default)]
struct Client {
    held: usize,
    /// Cloned by each waiting request. Only the holder of the lock asks for memory.
    queue: Arc<tokio::sync::Mutex<()>>,
    waiting: usize,
}

/// Memory that a client holds until this is dropped.
pub(crate) struct Share {
    memory: Arc<SharedMemory>,
    client: Arc<str>,
    bytes: usize,
}

/// Counts a request as waiting.
struct Waiter<'a> {
    memory: &'a SharedMemory,
    client: &'a str,
}

impl SharedMemory {
    pub(crate) fn new(capacity: usize) -> Arc<Self> {
        Arc::new(Self { capacity, state: Mutex::default(), changed: Notify::new() })
    }

    pub(crate) fn used_bytes(&self) -> usize {
        self.state.lock().used
    }

    /// Takes memory if the client's share has room, and none of its requests waits.
    pub(crate) fn try_take(self: &Arc<Self>, client: &str, bytes: usize) -> Option<Share> {
        let mut state = self.state.lock();
        let has_queue = state.clients.get(client).is_some_and(|client| client.waiting > 0);
        if has_queue { None } else { self.grant(&mut state, client, bytes) }
    }

    pub(crate) async fn take(self: &Arc<Self>, client: &str, bytes: usize) -> Share {
        if let Some(share) = self.try_take(client, bytes) {
            return share;
        }

        let queue = {
            let mut state = self.state.lock();
            let entry = state.clients.entry(client.into()).or_default();
            entry.waiting += 1;
            Arc::clone(&entry.queue)
        };
        let _waiter = Waiter { memory: self, client };
        let _first = queue.lock().await;
        loop {
            let mut changed = pin!(self.changed.notified());
            changed.as_mut().enable();
            let share = self.grant(&mut self.state.lock(), client, bytes);
            match share {
                Some(share) => return share,
                None => changed.await,
            }
        }
    }

    fn grant(self: &Arc<Self>, state: &mut State, client: &str, bytes: usize) -> Option<Share> {
        let bytes = bytes.min(self.capacity / (HELD_PER_FREE + 1) * HELD_PER_FREE);
        let free = (self.capacity - state.used).checked_sub(bytes)?;
        let held = state.clients.get(client).map_or(0, |client| client.held);

        // Busy clients must drain for a client that has nothing, or its large request would never fit.
        let is_starving = |other: &Client| other.held == 0 && other.waiting > 0;
        if held > 0 && (held + bytes > HELD_PER_FREE * free || state.clients.values().any(is_starving)) {
            return None;
        }

        let client: Arc<str> = client.into();
        state.used += bytes;
        state.clients.entry(Arc::clone(&client)).or_default().held += bytes;
        Some(Share { memory: Arc::clone(self), client, bytes })
    }

    /// Changes a client's entry, and has the waiting requests look again.
    fn update(&self, client: &str, released: usize, change: impl FnOnce(&mut Client)) {
        let mut state = self.state.lock();
        state.used -= released;
        if let Some(entry) = state.clients.get_mut(client) {
            change(entry);
            if entry.held == 0 && entry.waiting == 0 {
                state.clients.remove(client);
            }
        }
        self.changed.notify_waiters();
    }
}

impl Drop for Share {
    fn drop(&mut self) {
        self.memory.update(&self.client, self.bytes, |client| client.held -= self.bytes);
    }
}

impl Drop for Waiter<'_> {
    fn drop(&mut self) {
        self.memory.update(self.client, 0, |client| client.waiting -= 1);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::FutureExt as _;

    #[test]
    fn a_client_that_fills_its_share_and_waits_delays_no_other() {
        let memory = SharedMemory::new(128);
        let scans = Vec::from_iter(std::iter::from_fn(|| memory.try_take("ann", 1)));
        assert_eq!(scans.len(), 96);

        let mut batch = pin!(memory.take("ann", 1_000));
        assert!(batch.as_mut().now_or_never().is_none());
        let query = memory.try_take("bob", 8).unwrap();

        drop(scans);
        assert!(memory.try_take("ann", 1).is_none(), "a client's own requests keep their order");
        let batch = batch.now_or_never().unwrap();
        assert_eq!(memory.state.lock().used, 96 + 8);

        drop((batch, query));
        assert!(memory.state.lock().clients.is_empty());
    }

    #[test]
    fn busy_clients_drain_for_a_large_request_until_it_is_cancelled() {
        let memory = SharedMemory::new(128);
        let mut scans = Vec::from_iter((0..64).map(|_| memory.try_take("ann", 1).unwrap()));

        let mut cancelled = Box::pin(memory.take("cy", 90));
        assert!(cancelled.as_mut().now_or_never().is_none());
        assert!(memory.try_take("ann", 1).is_none());
        drop(cancelled);
        assert!(memory.try_take("ann", 1).is_some());

        let mut large = pin!(memory.take("bob", 90));
        assert!(large.as_mut().now_or_never().is_none());
        scans.truncate(38);
        assert!(large.now_or_never().is_some());
    }
}
