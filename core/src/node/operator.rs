//! The handle for operators' methods. Each method is defined beside the mechanism that it controls.

use super::{Cluster, Node};
use std::{fmt, sync::Arc};

/// Administers a cluster through one node: membership changes, upgrades, repairs, recovery, links and reports.
///
/// ```no_run
/// # async fn admit(node: &rondel_core::Cluster) -> Result<(), rondel_core::node::ChangeError> {
/// let plan = node.operator().plan().await?;
/// node.operator().commit(Some(plan.id)).await
/// # }
/// ```
// Methods take `self` by value, so that their futures borrow the `Cluster` and no temporary.
#[derive(Clone, Copy)]
pub struct Operator<'a>(pub(super) &'a Arc<Node>);

impl Cluster {
    /// Returns the handle for membership changes, upgrades, repairs, recovery, links and reports.
    #[must_use]
    pub fn operator(&self) -> Operator<'_> {
        Operator(&self.0)
    }
}

impl Operator<'_> {
    pub(crate) fn cluster(self) -> Cluster {
        Cluster(self.0.clone())
    }
}

impl fmt::Debug for Operator<'_> {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "Operator(node {})", self.0.shared.me)
    }
}
