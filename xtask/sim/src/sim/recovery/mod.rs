//! Runs that combine backups, restores, links, voter rollback and recovery.
//!
//! A seed draws a cluster and a sequence of episodes. One driver performs them, one acknowledged operation at a time, so
//! its [`model`] of the contents is exact. The cluster is compared with the model after each episode, and the first
//! difference ends the run.

mod backup;
mod consensus;
mod driver;
mod model;
mod racks;
mod site;

pub(super) use driver::play;

use super::plan::{Plan, small};
use rondel_core::{
    env::Rng,
    mutant::RecoveryMutant,
    ring::Bits,
    testing::{Shape, nemesis::Schedule},
};
use std::fmt;

/// The mutant that restores as earlier releases did: under new dots, and with no check before a link.
pub(super) const OLD_RESTORE: &str = "restore-without-history";

/// The mutants that these runs must catch, with their names.
pub(super) const MUTANTS: [(RecoveryMutant, &str); 6] = [
    (RecoveryMutant::VoteWhenRolledBack, "vote-when-rolled-back"),
    (RecoveryMutant::CompareNoHashes, "compare-no-hashes"),
    (RecoveryMutant::StayBehind, "stay-behind"),
    (RecoveryMutant::TrustSilentMembers, "trust-silent-members"),
    (RecoveryMutant::LinkUnchecked, "link-unchecked"),
    (RecoveryMutant::LinkUnchecked, OLD_RESTORE),
];

/// What a seed draws for a recovery run.
#[derive(Debug, Clone)]
pub(crate) struct Recovery {
    shape: Shape,
    /// Whether the grace period is so short that tombstones are collected within the run.
    collects_tombstones: bool,
    /// Whether [`RecoveryMutant::LinkUnchecked`] also makes restores drop history. Tying the two together lets a sweep
    /// repeat the same plan without either.
    has_old_restore: bool,
    episodes: Vec<Episode>,
}

/// One step of a run. It begins and ends with all nodes up.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Episode {
    /// Puts, deletes and counter increments.
    Writes,
    /// Bucket TTLs are set and reset.
    Properties,
    Backup(Health),
    /// The last backup is restored into the running cluster.
    RestoreInPlace {
        replace: bool,
    },
    /// The cluster is lost, and the run continues on a new one that is restored from the last backup.
    RestoreIntoNew {
        twice: bool,
    },
    /// A new cluster is restored from the last backup, and linked to the running one. Always the last episode.
    RestoreAndLink {
        twice: bool,
    },
    /// A voter starts from an older disk while a member is up that knew a later run of it.
    WitnessedRollback,
    /// A voter starts from an older disk, and no member that is up can tell.
    UnwitnessedRollback,
    /// Most voters are lost, the rest recover, and the lost ones return.
    Recover {
        lost_are_ahead: bool,
    },
    /// One rack fails, and the other fails before the first returns.
    RacksFailInTurn,
}

/// The state of the cluster during a backup.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Health {
    AllUp,
    NodeDown,
    NodeJustReturned,
}

/// Returns the recovery run of a seed.
pub(super) fn draw(seed: u64) -> Plan {
    draw_with(seed, false)
}

/// Returns the recovery run of a seed for the mutant [`OLD_RESTORE`].
pub(super) fn draw_with_old_restore(seed: u64) -> Plan {
    draw_with(seed, true)
}

fn draw_with(seed: u64, has_old_restore: bool) -> Plan {
    let mut rng = Rng::from_seed(seed ^ 0x4E_C0_7E_47);
    let nodes = [3, 3, 3, 4, 4, 5, 6][rng.index(7)];
    let shape =
        Shape { nodes, bits: Bits::of_count(8 << rng.below(3)).unwrap_or(Bits::DEFAULT), replicas: 3 };
    let collects_tombstones = rng.chance(0.2);
    let mut episodes = vec![Episode::Writes, Episode::Properties, Episode::Backup(health(&mut rng))];
    for _ in 0..2 + small(&mut rng, 3) {
        episodes.extend(rng.chance(0.5).then_some(Episode::Properties));
        episodes.extend([Episode::Writes, episode(&mut rng, nodes, collects_tombstones)]);
    }
    if collects_tombstones || rng.chance(0.5) {
        episodes.extend([Episode::Writes, Episode::RestoreAndLink { twice: rng.chance(0.5) }]);
    }
    let recovery = Some(Recovery { shape, collects_tombstones, has_old_restore, episodes });
    Plan { shape, schedule: Schedule::default(), changes: Vec::new(), recovery, ..Plan::draw(seed) }
}

fn episode(rng: &mut Rng, nodes: u32, collects_tombstones: bool) -> Episode {
    loop {
        return match rng.below(12) {
            0..2 => Episode::Backup(health(rng)),
            2..4 => Episode::RestoreInPlace { replace: rng.chance(0.5) },
            4 => Episode::RestoreIntoNew { twice: rng.chance(0.5) },
            // A disk from before a collection has the keys with one replica set aside for the operator.
            5 | 6 if !collects_tombstones => Episode::WitnessedRollback,
            7 if !collects_tombstones => Episode::UnwitnessedRollback,
            8 | 9 => Episode::Recover { lost_are_ahead: rng.chance(0.5) },
            10 | 11 if nodes >= 4 => Episode::RacksFailInTurn,
            _ => continue,
        };
    }
}

fn health(rng: &mut Rng) -> Health {
    [Health::AllUp, Health::NodeDown, Health::NodeJustReturned][rng.index(3)]
}

impl fmt::Display for Recovery {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{} nodes, {} partitions", self.shape.nodes, self.shape.bits.count())?;
        if self.collects_tombstones {
            write!(out, ", tombstones are collected")?;
        }
        self.episodes.iter().try_for_each(|episode| write!(out, "; {episode:?}"))
    }
}
