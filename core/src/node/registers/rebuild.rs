//! The rebuild of lost and corrupt registers.
//!
//! The node first has the partition's version raised. That ends the ballots which may still count a vote that the
//! node has forgotten. Only then does it fetch the rows from a majority, and vote again.
//!
//! Suppose that the version stayed. A accepts x and loses it, and is rebuilt from B and C, which do not have x yet.
//! Then B accepts x, the coordinator counts A and B, and a read of A and C misses x.

use crate::{
    consensus::{Change, RaiseVersions},
    handoff::registers,
    node::{ChangeError, Node},
    reindex,
    ring::{Partition, Phase},
    store::RowKey,
    topology::Topology,
    vnode::BoxError,
    worker_names,
};
use rondel_proto::id::Position;
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

/// How often the node looks for registers to rebuild.
const LOOK_EVERY: Duration = Duration::from_millis(500);

/// The losses since which their partitions' versions have been raised.
#[derive(Default)]
struct Fenced {
    /// The number of the loss, by the partition's first position.
    partitions: BTreeMap<Position, u64>,
    rows: BTreeSet<RowKey>,
}

impl Node {
    /// Rebuilds registers for as long as the node runs.
    pub(in crate::node) async fn run_register_rebuild(self: Arc<Self>) {
        let mut fenced = Fenced::default();
        loop {
            self.shared.env.sleep_to_tick(LOOK_EVERY).await;
            // This comes before the topology, which may predate the use of registers if the node was rolled back.
            let is_rolled_back = self.consensus.safeguards.current().is_unconfirmed;
            let Some(topology) = self.shared.topology().filter(|_| self.answers_members()) else { continue };
            let bits = topology.placement().bits;
            self.shared.registers.repairs.follow_ring(bits);
            // A failed store is reported elsewhere.
            let _ = self.shared.master.acceptors().align(bits);
            if topology.registers().is_none() {
                for (first, loss) in
                    self.shared.master.acceptors().marked().into_iter().filter(|_| !is_rolled_back)
                {
                    let _ = self.shared.master.acceptors().clear(topology.partition(first), loss).await;
                }
                continue;
            }

            let pass = async {
                let raised = self.fence_losses(&topology, &mut fenced).await.map_err(BoxError::from);
                let repaired = self.repair_rows(&mut fenced).await;
                let rebuilt = self.rebuild_partitions(&mut fenced).await;
                raised.and(repaired).and(rebuilt)
            };
            let _ = self.shared.env.worker(worker_names::REGISTER_REBUILD).run_pass(pass).await;
            self.review_losses().await;
        }
    }

    /// Raises the versions of the partitions with new losses, in one entry.
    async fn fence_losses(
        self: &Arc<Self>,
        topology: &Topology,
        fenced: &mut Fenced,
    ) -> Result<(), ChangeError> {
        let acceptors = self.shared.master.acceptors();
        let mut lost = acceptors.marked();
        lost.retain(|first, loss| {
            fenced.partitions.get(first) != Some(loss) && !acceptors.has_gap(topology.partition(*first))
        });
        let corrupt: Vec<RowKey> =
            self.shared.registers.repairs.corrupt().difference(&fenced.rows).cloned().collect();
        if lost.is_empty() && corrupt.is_empty() {
            return Ok(());
        }
        let is_owned = |topology: &Topology, position| topology.my_slots(topology.partition(position)) != 0;
        let positions = lost.keys().copied().chain(corrupt.iter().map(|at| at.position));
        let owned = positions.filter(|position| is_owned(topology, *position));
        let partitions: BTreeSet<u16> = owned.map(|position| topology.partition(position).index()).collect();

        // The new version ends the ballots that may still count a vote which this node has lost.
        let raise = RaiseVersions { partitions: partitions.into_iter().collect(), by: 1 };
        self.commit_here(Change::raising(raise, topology.placement().bits, topology.format())).await?;

        // The entry has brought this node up to date, so it may own partitions that were not raised. A split that it
        // did not know of may predate the loss, and so does not count.
        let is_same_ring = |now: &Arc<Topology>| now.placement().bits == topology.placement().bits;
        let Some(now) = self.shared.topology().filter(is_same_ring) else { return Ok(()) };
        let is_fenced = |position| is_owned(topology, position) || !is_owned(&now, position);
        fenced.partitions.extend(lost.into_iter().filter(|(first, _)| is_fenced(*first)));
        fenced.rows.extend(corrupt.into_iter().filter(|at| is_fenced(at.position)));
        Ok(())
    }

    async fn repair_rows(&self, fenced: &mut Fenced) -> Result<(), BoxError> {
        let mut outcome = Ok(());
        let (shared, mut unrepairable) = (&self.shared, BTreeSet::new());
        for at in fenced.rows.clone() {
            let Some(topology) = shared.topology() else { return outcome };
            match registers::repair(shared, &topology, &at).await {
                Ok(true) => {
                    fenced.rows.remove(&at);
                    shared.registers.repairs.note_repaired(&at);
                    shared.durable.note_repaired();
                    reindex::doubt(shared, at.position, at.position);
                }
                Ok(false) => drop(unrepairable.insert(topology.partition(at.position).index())),
                Err(failure) => outcome = Err(format!("cannot repair a corrupt register: {failure}").into()),
            }
        }
        shared.registers.repairs.set_unrepairable(unrepairable.into_iter().collect());
        outcome
    }

    async fn rebuild_partitions(&self, fenced: &mut Fenced) -> Result<(), BoxError> {
        let mut outcome = Ok(());
        let (shared, acceptors) = (&self.shared, self.shared.master.acceptors());
        for (first, loss) in fenced.partitions.clone() {
            let Some(topology) = shared.topology() else { return outcome };
            let partition = topology.partition(first);
            if let Err(failure) = registers::rebuild(shared, &topology, partition).await {
                outcome = Err(format!("cannot rebuild partition {}: {failure}", partition.index()).into());
                continue;
            }
            // The node may have become responsible for another slot meanwhile.
            let is_current =
                shared.topology().is_some_and(|now| now.ver(partition) == topology.ver(partition));
            if is_current && acceptors.clear(partition, loss).await.is_ok() {
                fenced.partitions.remove(&first);
                reindex::doubt(shared, partition.first(), partition.last());
            }
        }
        outcome
    }

    /// Finds out whether the rebuilds that this node is waiting for have lost their majority.
    async fn review_losses(&self) {
        let Some(topology) = self.shared.topology() else { return };
        let (state, me) = (&self.shared.registers, Some(topology.me()));
        let filling = topology
            .placement()
            .iter()
            .filter(|(_, slots)| slots.slots.iter().any(|slot| slot.phase == Phase::Fill && slot.next == me));
        let mut waiting: BTreeSet<u16> = filling.map(|(partition, _)| partition.index()).collect();
        waiting.extend(self.lost_partitions(&topology));
        waiting.extend(state.repairs.corrupt().iter().map(|at| topology.partition(at.position).index()));
        state.repairs.retain_accepted_losses(&waiting);
        let mut lost = Vec::new();
        if !waiting.is_empty() {
            let cluster_state = self.consensus.driver.state();
            lost = self.lost_majorities(&cluster_state, &cluster_state).await;
            let is_accepted = |index| {
                Partition::at(index, topology.placement().bits)
                    .is_some_and(|it| state.repairs.is_loss_accepted(it))
            };
            lost.retain(|partition| waiting.contains(partition) && !is_accepted(*partition));
        }
        state.repairs.set_lost_majorities(lost);
    }
}
