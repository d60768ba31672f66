//! The extent of a loss that the operator accepts. The checkers excuse only the registers that it may have harmed.

use super::site::{CheckResult, Site, failed};
use bytes::Bytes;
use rondel_core::proto::id::Position;
use std::{collections::BTreeSet, time::Duration};

#[derive(Debug, Clone)]
pub(super) struct Loss {
    /// When the last replica was lost.
    pub(super) at: Duration,
    pub(super) spared: SparedRows,
    /// Whether one replica of every row survives, as it was at the start of the episode or later.
    pub(super) leaves_replica: bool,
    /// When the operator had salvaged the lost replicas.
    pub(super) salvaged_at: Option<Duration>,
}

/// The service and key of each row that keeps a majority of its replicas.
#[derive(Debug, Clone)]
pub(super) struct SparedRows(BTreeSet<(&'static str, Bytes)>);

impl SparedRows {
    pub(super) fn contains(&self, service: &'static str, key: &[u8]) -> bool {
        self.0.contains(&(service, Bytes::copy_from_slice(key)))
    }
}

impl Site {
    /// Lists the rows whose positions a coming loss `spares`. A row that is first written later counts as harmed.
    pub(super) async fn spared_rows(&self, spares: impl Fn(Position) -> bool) -> CheckResult<SparedRows> {
        let mut spared = BTreeSet::new();
        for node in self.cluster.nodes() {
            let rows = self.cluster.rows(node).await.map_err(failed("listing rows"))?;
            spared.extend(
                rows.into_iter().filter(|row| spares(row.position)).map(|row| (row.service, row.key)),
            );
        }
        Ok(SparedRows(spared))
    }

    /// Whether a loss in this episode may have harmed a register.
    pub(super) fn is_harmed(&self, service: &'static str, key: &[u8]) -> bool {
        self.ledger().loss.as_ref().is_some_and(|loss| !loss.spared.contains(service, key))
    }
}
