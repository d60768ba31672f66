//! A node's part in [consensus](crate::consensus): it drives the Paxos replica, proposes changes, and handles forks and recovery.

pub(super) mod catch_up;
pub(super) mod driver;
pub(super) mod finalizing;
pub(super) mod forks;
pub(super) mod proposing;
pub(super) mod recovering;
pub(super) mod safeguards;
mod shortage;
pub(super) mod spreading;
pub(super) mod voting;

/// A node's consensus state.
pub(super) struct Consensus {
    pub(super) driver: driver::ConsensusDriver,
    pub(super) safeguards: safeguards::SafeguardsFile,
    pub(super) eligibility: voting::VotingEligibility,
    pub(super) forks: forks::Forks,
    pub(super) last_catch_up: catch_up::LastCatchUp,
}
