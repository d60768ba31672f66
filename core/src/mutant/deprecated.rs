//! The released methods of [`Mutants`], one pair for each enum of rules.

use super::{Mutants, rules::*};

#[doc(hidden)]
impl Mutants {
    #[deprecated = "use `breaks`"]
    pub fn has(self, mutant: Mutant) -> bool {
        self.breaks(mutant)
    }

    #[cfg(feature = "testing")]
    #[deprecated = "use `of`"]
    pub fn only(mutant: Mutant) -> Self {
        Self::of(mutant)
    }

    #[deprecated = "use `breaks`"]
    pub fn has_move(self, mutant: MoveMutant) -> bool {
        self.breaks(mutant)
    }

    #[cfg(feature = "testing")]
    #[deprecated = "use `of`"]
    pub fn only_move(mutant: MoveMutant) -> Self {
        Self::of(mutant)
    }

    #[deprecated = "use `breaks`"]
    pub fn has_heal(self, mutant: HealMutant) -> bool {
        self.breaks(mutant)
    }

    #[cfg(feature = "testing")]
    #[deprecated = "use `of`"]
    pub fn only_heal(mutant: HealMutant) -> Self {
        Self::of(mutant)
    }

    #[deprecated = "use `breaks`"]
    pub fn has_upgrade(self, mutant: UpgradeMutant) -> bool {
        self.breaks(mutant)
    }

    #[cfg(feature = "testing")]
    #[deprecated = "use `of`"]
    pub fn only_upgrade(mutant: UpgradeMutant) -> Self {
        Self::of(mutant)
    }

    #[deprecated = "use `breaks`"]
    pub fn has_turn(self, mutant: TurnMutant) -> bool {
        self.breaks(mutant)
    }

    #[cfg(feature = "testing")]
    #[deprecated = "use `of`"]
    pub fn only_turn(mutant: TurnMutant) -> Self {
        Self::of(mutant)
    }

    #[deprecated = "use `breaks`"]
    pub fn has_watch(self, mutant: WatchMutant) -> bool {
        self.breaks(mutant)
    }

    #[cfg(feature = "testing")]
    #[deprecated = "use `of`"]
    pub fn only_watch(mutant: WatchMutant) -> Self {
        Self::of(mutant)
    }

    #[deprecated = "use `breaks`"]
    pub fn has_recovery(self, mutant: RecoveryMutant) -> bool {
        self.breaks(mutant)
    }

    #[cfg(feature = "testing")]
    #[deprecated = "use `of`"]
    pub fn only_recovery(mutant: RecoveryMutant) -> Self {
        Self::of(mutant)
    }

    #[deprecated = "use `breaks`"]
    pub fn has_register(self, mutant: RegisterMutant) -> bool {
        self.breaks(mutant)
    }

    #[cfg(feature = "testing")]
    #[deprecated = "use `of`"]
    pub fn only_register(mutant: RegisterMutant) -> Self {
        Self::of(mutant)
    }

    #[deprecated = "use `breaks`"]
    pub fn has_pipe(self, mutant: PipeMutant) -> bool {
        self.breaks(mutant)
    }

    #[cfg(feature = "testing")]
    #[deprecated = "use `of`"]
    pub fn only_pipe(mutant: PipeMutant) -> Self {
        Self::of(mutant)
    }

    #[deprecated = "use `breaks`"]
    pub fn has_ring(self, mutant: RingMutant) -> bool {
        self.breaks(mutant)
    }

    #[cfg(feature = "testing")]
    #[deprecated = "use `of`"]
    pub fn only_ring(mutant: RingMutant) -> Self {
        Self::of(mutant)
    }

    #[deprecated = "use `breaks`"]
    pub fn has_split(self, mutant: SplitMutant) -> bool {
        self.breaks(mutant)
    }

    #[cfg(feature = "testing")]
    #[deprecated = "use `of`"]
    pub fn only_split(mutant: SplitMutant) -> Self {
        Self::of(mutant)
    }

    #[deprecated = "use `breaks`"]
    pub fn has_load(self, mutant: LoadMutant) -> bool {
        self.breaks(mutant)
    }

    #[cfg(feature = "testing")]
    #[deprecated = "use `of`"]
    pub fn only_load(mutant: LoadMutant) -> Self {
        Self::of(mutant)
    }
}
