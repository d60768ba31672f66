//! Mutation testing: switches that each break one protocol rule, to show that the simulator detects the violation.
//!
//! Without the feature `testing`, [`Mutants`] has no bytes and [`Mutants::breaks`] is constantly false, so the compiler removes
//! the faulty branches.

mod deltas;
mod deprecated;
mod feeds;
mod rules;
mod transactions;

pub use deltas::{DeltaAudit, DeltaMutant};
pub use feeds::FeedMutant;
pub use rules::{
    HealMutant, LoadMutant, LossMutant, MoveMutant, Mutant, PipeMutant, RecoveryMutant, RegisterMutant,
    RingMutant, SplitMutant, TaskMutant, TurnMutant, UpgradeMutant, WatchMutant,
};
pub use transactions::TransactionMutant;

/// Whether this build has mutants. Other crates guard their own with it.
pub const ENABLED: bool = cfg!(any(test, feature = "testing"));

/// The set of active mutations, as one bit mask for each enum of rules. Empty except in tests.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Mutants([u32; if ENABLED { Family::Count as usize } else { 0 }]);

impl Mutants {
    /// Returns the set that breaks one rule.
    #[cfg(any(test, feature = "testing"))]
    #[must_use]
    pub fn of(rule: impl Rule) -> Self {
        let (family, bit) = rule.position();
        let mut mutants = Self::default();
        mutants.0[family] = bit;
        mutants
    }

    /// Returns the union of both sets.
    #[cfg(any(test, feature = "testing"))]
    #[must_use]
    pub fn and(self, other: Self) -> Self {
        Self(std::array::from_fn(|family| self.0[family] | other.0[family]))
    }

    /// Whether this rule is broken.
    #[inline]
    #[must_use]
    pub fn breaks(self, rule: impl Rule) -> bool {
        let (family, bit) = rule.position();
        self.0.get(family).is_some_and(|mask| mask & bit != 0)
    }
}

/// A rule that a mutant can break.
pub trait Rule {
    /// Returns the index of the rule's mask in [`Mutants`], and its bit there.
    fn position(self) -> (usize, u32);
}

macro_rules! families {
    ($($name:ident),*) => {
        enum Family {
            $($name,)*
            Count,
        }

        $(impl Rule for $name {
            #[inline]
            fn position(self) -> (usize, u32) {
                (Family::$name as usize, 1 << self as u8)
            }
        })*
    };
}

families!(
    Mutant,
    MoveMutant,
    HealMutant,
    UpgradeMutant,
    TurnMutant,
    WatchMutant,
    RecoveryMutant,
    RegisterMutant,
    TaskMutant,
    PipeMutant,
    FeedMutant,
    RingMutant,
    SplitMutant,
    LoadMutant,
    LossMutant,
    DeltaMutant,
    TransactionMutant
);
