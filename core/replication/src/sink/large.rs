//! Transfers of leaves that have a large row. They run outside the rounds, so that a slow one holds up no other leaf.

use super::{Brought, LinkSink, fetching::RowRange};
use crate::{
    differences::Sums,
    message::{CellRange, LinkEndpoint},
    reply::{Failure, FailureCode},
    source::LargeRows,
};
use futures_util::{StreamExt as _, stream};
use rondel_transport::window::Window;
use tokio::sync::{Mutex, mpsc};

/// The most leaves that wait for a transfer. A round that finds more waits for room, as in a first copy of large objects.
const QUEUED_MAX: usize = 256;
/// The most transfers that have started. The window admits fewer on a slow network.
const STARTED_MAX: usize = 16;
const OUTDATED: &str = "a large object has changed in transit, and is sent again";
const LEFT_OUT: &str =
    "a large object was left out for now: its bucket type is not here yet, or its owners are down";

/// The leaves that rounds have left to [`LinkSink::transfer_large_leaves`].
pub(super) struct LargeLeaves {
    sender: mpsc::Sender<LargeLeaf>,
    receiver: Mutex<mpsc::Receiver<LargeLeaf>>,
    pub(super) window: Window,
}

struct LargeLeaf {
    door: LinkEndpoint,
    service: usize,
    leaf: (CellRange, Sums),
}

impl Default for LargeLeaves {
    fn default() -> Self {
        let (sender, receiver) = mpsc::channel(QUEUED_MAX);
        Self { sender, receiver: Mutex::new(receiver), window: Window::default() }
    }
}

impl LinkSink {
    /// Fetches the leaves that rounds have queued, until the future is dropped.
    pub async fn transfer_large_leaves(&self) {
        let mut receiver = self.large.receiver.lock().await;
        let queued = stream::poll_fn(|context| receiver.poll_recv(context));
        queued.for_each_concurrent(STARTED_MAX, |leaf| self.transfer(leaf)).await;
    }

    pub(super) async fn queue_large_leaf(
        &self,
        door: &LinkEndpoint,
        service: usize,
        leaf: (CellRange, Sums),
    ) -> Result<(), Failure> {
        let room = self.large.sender.reserve().await.map_err(|_| Failure::new(FailureCode::NotServing))?;
        self.memory.lock().differences.begin_transfer(service, leaf.0);
        room.send(LargeLeaf { door: door.clone(), service, leaf });
        Ok(())
    }

    async fn transfer(&self, LargeLeaf { door, service, leaf }: LargeLeaf) {
        let shared = &self.other.shared;
        let began = shared.env.now();
        let (first, last) = leaf.0.positions();
        let range = RowRange { door: &door, service, first, last, large_rows: LargeRows::Send };

        let mut brought = Brought::default();
        let fetched = match shared.topology() {
            Some(topology) => self.fetch(&topology, range, &mut brought).await,
            None => Err(Failure::new(FailureCode::NotServing)),
        };

        // Only a leaf whose next scan would be as fruitless may rest.
        let may_rest = fetched.is_ok() && !brought.is_outdated && (brought.is_whole || brought.rows == 0);
        let scan = may_rest.then_some((brought, [began, shared.env.now()]));
        self.memory.lock().differences.end_transfer(service, leaf, scan);

        let error = match fetched {
            Err(failure) => failure.to_string(),
            Ok(_) if brought.is_outdated => OUTDATED.to_owned(),
            Ok(_) if !brought.is_whole => LEFT_OUT.to_owned(),
            Ok(_) => return,
        };
        if self.is_open() {
            self.tally.lock().transfer_error = Some(error);
        }
    }
}
