//! A node's memory for the large rows that its requests are working on.
//!
//! A small request can touch a large row, so a node charges the row before it loads it. Two rules prevent a deadlock, and
//! `xtask/models/src/row_memory.rs` finds one without either:
//!
//! * Work that holds a charge waits only for a later `RowRole`. Otherwise the reads of two nodes could hold all their memory,
//!   and wait for each other's replicas.
//! * Work that needs more gives back what it has, and starts over. Otherwise two reads could each hold half of the memory,
//!   and find that their rows have grown.
//!
//! The budget does not cover small rows, the pages of scans and transfers, the frames in the transport's queues, or the value
//! that a lane's handler decodes. Each of those has a bound of its own.

use crate::shares::{Share, SharedMemory};
use rondel_env::Env;
use std::{
    fmt,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Instant,
};

/// The part that a node plays in a request.
///
/// Each role has its own memory. Work that holds a charge may wait for a later role, on any node, but never for its own
/// or an earlier one. So it can always finish.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[expect(clippy::exhaustive_enums, reason = "a further role would change the order of all waits")]
pub enum RowRole {
    /// Collects and merges the replicas of a row.
    Reader,
    /// Runs an update, and keeps the result until a quorum has it.
    Coordinator,
    /// Loads or writes its own replica.
    Replica,
}

/// The memory for large rows, in equal parts for the [roles](RowRole). Within a role, each client gets a share.
pub struct RowBudget {
    env: Env,
    roles: [Arc<SharedMemory>; RowRole::ALL.len()],
    waits: AtomicU64,
    refusals: AtomicU64,
}

/// The memory for the copies of one row, which is released when the last clone is dropped.
#[derive(Clone)]
pub struct RowCharge(Arc<Charged>);

struct Charged {
    row_bytes: usize,
    _share: Share,
}

/// No memory became free before the deadline.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("the node is busy with other large rows")]
#[non_exhaustive]
pub struct RowBudgetError;

impl RowRole {
    /// All roles, in the order in which a request may wait for them.
    pub const ALL: [Self; 3] = [Self::Reader, Self::Coordinator, Self::Replica];

    /// Returns how many copies of a row the role holds at once.
    fn copies(self) -> usize {
        match self {
            // Two replicas and their merge; or the message, the stored row, and the item for the other replicas.
            Self::Reader | Self::Coordinator => 3,
            // The loaded row, and the reply or the new row.
            Self::Replica => 2,
        }
    }
}

impl RowBudget {
    /// The size up to which a row needs no charge, and so never waits.
    pub const SMALL_BYTES: usize = 128 << 10;

    /// Returns a budget of this size. A row that exceeds a client's share of a role takes all of that share.
    #[must_use]
    pub fn new(env: &Env, bytes: usize) -> Self {
        let roles = RowRole::ALL.map(|_| SharedMemory::new(bytes / RowRole::ALL.len()));
        Self { env: env.clone(), roles, waits: AtomicU64::new(0), refusals: AtomicU64::new(0) }
    }

    /// Charges a row if the client's share has room now, and none of its earlier rows waits.
    #[must_use]
    pub fn try_charge(&self, role: RowRole, client: u32, row_bytes: usize) -> Option<RowCharge> {
        let share = self.memory(role).try_take(&client.to_string(), role.copies() * row_bytes)?;
        Some(RowCharge(Arc::new(Charged { row_bytes, _share: share })))
    }

    /// Waits for the client's turn, and charges a row. The caller must hold no charge of this role or a later one.
    ///
    /// # Errors
    /// [`RowBudgetError`] at the deadline.
    pub async fn charge(
        &self,
        role: RowRole,
        client: u32,
        row_bytes: usize,
        deadline: Instant,
    ) -> Result<RowCharge, RowBudgetError> {
        if let Some(charge) = self.try_charge(role, client, row_bytes) {
            return Ok(charge);
        }

        self.waits.fetch_add(1, Relaxed);
        let client = client.to_string();
        let share = self.memory(role).take(&client, role.copies() * row_bytes);
        let Ok(share) = self.env.timeout_at(deadline, share).await else {
            self.refusals.fetch_add(1, Relaxed);
            return Err(RowBudgetError);
        };
        Ok(RowCharge(Arc::new(Charged { row_bytes, _share: share })))
    }

    /// Returns the bytes that are charged to a role.
    #[must_use]
    pub fn used_bytes(&self, role: RowRole) -> usize {
        self.memory(role).used_bytes()
    }

    /// Returns how many charges have had to wait.
    #[must_use]
    pub fn waits(&self) -> u64 {
        self.waits.load(Relaxed)
    }

    /// Returns how many charges have waited until their deadline.
    #[must_use]
    pub fn refusals(&self) -> u64 {
        self.refusals.load(Relaxed)
    }

    fn memory(&self, role: RowRole) -> &Arc<SharedMemory> {
        &self.roles[role as usize]
    }
}

impl RowCharge {
    /// Returns the size of the largest row that the charge covers. A busy row may have grown a little during the wait.
    #[must_use]
    pub fn row_bytes_max(&self) -> usize {
        self.0.row_bytes + self.0.row_bytes / 8
    }
}

impl fmt::Debug for RowCharge {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_struct("RowCharge").field("row_bytes", &self.0.row_bytes).finish()
    }
}
