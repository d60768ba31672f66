//! HyperLogLog: an estimate of the number of distinct elements, in a few kilobytes.
//!
//! The first bits of a hash select a register, which keeps the longest run of zeros that has followed them. The merge
//! takes the maximum of each register, so it is commutative, associative and idempotent, and neither order nor
//! repetition of elements matters. Sketches of different precision merge at the lower one.
//!
//! Precision p gives 2^p registers and a standard error of 1.04 / √2^p: 0.8 % at the default of 14. Registers are
//! stored sparsely while most are 0.
//! 14. Registers are stored as a list while most of them are 0.
//!
//! The hash and the register format are stored on disk and must not change with a dependency, so they are implemented
//! here.
//!
//! Sources: \[HyperLogLog\]; the estimator of \[Ertl\], which needs no empirical bias correction.

use crate::facts::{ArchivedHolds, At, Draft, Holds};
use rondel_core::{proto::Wire, wire};

/// The lowest HyperLogLog precision: the number of hash bits that select a register.
pub const PRECISION_MIN: u8 = 4;
/// The highest HyperLogLog precision.
pub const PRECISION_MAX: u8 = 16;
/// The default HyperLogLog precision, as in Riak.
pub const PRECISION_DEFAULT: u8 = 14;

/// The stored registers of a HyperLogLog.
#[wire(released = none)]
#[derive(PartialEq, Eq)]
pub struct Registers {
    precision: u8,
    /// The sparse form: index and value of each nonzero register. Used when it is smaller than the dense form.
    few: Vec<(u16, u8)>,
    /// The dense form: all registers. Empty when the sparse form is used.
    all: Vec<u8>,
}

/// The size of an entry of `few`.
const ENTRY_BYTES: usize = 3;

/// Hashes an element.
pub(crate) fn hash(element: &[u8]) -> u64 {
    let hash = blake3::hash(element);
    u64::from_le_bytes(*hash.as_bytes().first_chunk().expect("a BLAKE3 hash has 32 bytes"))
}

/// Adds one fact that merges `hashes` with all registers known at the path.
pub(crate) fn observe(draft: &mut Draft, place: Vec<u8>, hashes: &[u64], precision: u8) {
    let mut sketch = Sketch::new(precision);
    for (_, holds) in draft.known(&place) {
        if let Holds::Observed(registers) = holds {
            sketch.merge(&Sketch::of(registers));
        }
    }
    hashes.iter().for_each(|hash| sketch.add(*hash));
    draft.state(place, Some(Holds::Observed(sketch.to_registers())));
}

/// Estimates the number of distinct elements.
pub(super) fn read(at: At<'_>) -> u64 {
    let mut whole: Option<Sketch> = None;
    for fact in at.own() {
        let Some(ArchivedHolds::Observed(registers)) = fact.holds() else { continue };
        let part = Sketch::of(&Registers::decode(registers));
        match &mut whole {
            Some(whole) => whole.merge(&part),
            None => whole = Some(part),
        }
    }
    whole.map_or(0, |sketch| sketch.count())
}

impl Registers {
    /// Merges two sets of registers.
    pub(crate) fn merged(&self, other: &Self) -> Self {
        let mut sketch = Sketch::of(self);
        sketch.merge(&Sketch::of(other));
        sketch.to_registers()
    }

    /// The encoded size of the registers, excluding fixed fields.
    pub(crate) fn bytes(&self) -> usize {
        self.few.len() * ENTRY_BYTES + self.all.len()
    }
}

/// Registers in dense form, for computation.
#[derive(Debug, Clone, PartialEq)]
struct Sketch {
    precision: u8,
    registers: Vec<u8>,
}

impl Sketch {
    fn new(precision: u8) -> Self {
        let precision = precision.clamp(PRECISION_MIN, PRECISION_MAX);
        Self { precision, registers: vec![0; 1 << precision] }
    }

    fn of(stored: &Registers) -> Self {
        let mut sketch = Self::new(stored.precision);
        let most = sketch.most();
        let few = stored.few.iter().map(|(place, run)| (usize::from(*place), *run));
        for (place, run) in few.chain(stored.all.iter().copied().enumerate()) {
            if let Some(register) = sketch.registers.get_mut(place) {
                *register = run.min(most);
            }
        }
        sketch
    }

    fn to_registers(&self) -> Registers {
        let numbered = (0..=u16::MAX).zip(self.registers.iter().copied());
        let few: Vec<_> = numbered.filter(|(_, run)| *run > 0).collect();
        let (few, all) = if few.len() * ENTRY_BYTES < self.registers.len() {
            (few, Vec::new())
        } else {
            (Vec::new(), self.registers.clone())
        };
        Registers { precision: self.precision, few, all }
    }

    /// The highest register value: the longest possible run of zeros, plus one.
    fn most(&self) -> u8 {
        64 - self.precision + 1
    }

    fn add(&mut self, hash: u64) {
        let place = usize::try_from(hash >> (64 - self.precision)).expect("at most 16 bits");
        let rest = hash << self.precision;
        let run = u8::try_from(rest.leading_zeros() + 1).expect("at most 65").min(self.most());
        self.registers[place] = self.registers[place].max(run);
    }

    fn merge(&mut self, other: &Self) {
        let precision = self.precision.min(other.precision);
        let (ours, theirs) = (self.at_precision(precision), other.at_precision(precision));
        let registers = ours.registers.iter().zip(&theirs.registers).map(|(one, other)| *one.max(other));
        *self = Self { precision, registers: registers.collect() };
    }

    /// Converts to a lower precision. The dropped index bits become the start of each run.
    fn at_precision(&self, precision: u8) -> Self {
        let mut lower = Self::new(precision);
        let dropped = self.precision - lower.precision;
        for (place, run) in self.registers.iter().copied().enumerate().filter(|(_, run)| *run > 0) {
            let following = place & ((1 << dropped) - 1);
            let run = match following {
                0 => run + dropped,
                some => dropped - u8::try_from(some.ilog2()).expect("at most 16 bits"),
            };
            let register = &mut lower.registers[place >> dropped];
            *register = run.max(*register);
        }
        lower
    }

    /// The improved raw estimate of \[Ertl\].
    fn count(&self) -> u64 {
        let (all, most) = (count_of(self.registers.len()), usize::from(self.most()));
        let mut with_run = vec![0_usize; most + 1];
        self.registers.iter().for_each(|run| with_run[usize::from(*run)] += 1);
        let mut sum = all * tau(1.0 - count_of(with_run[most]) / all);
        for registers in with_run[1..most].iter().rev() {
            sum = 0.5 * (sum + count_of(*registers));
        }
        sum += all * sigma(count_of(with_run[0]) / all);
        let estimate = all * all / (2.0 * std::f64::consts::LN_2 * sum);
        #[expect(
            clippy::cast_possible_truncation,
            clippy::cast_sign_loss,
            reason = "never negative; saturates"
        )]
        let rounded = estimate.round() as u64;
        rounded
    }
}

fn count_of(registers: usize) -> f64 {
    f64::from(u32::try_from(registers).expect("at most 2^16 registers"))
}

/// The estimator's correction for registers that are 0.
fn sigma(share: f64) -> f64 {
    if share >= 1.0 {
        return f64::INFINITY;
    }
    let (mut power, mut weight, mut sum) = (share, 1.0, share);
    loop {
        power *= power;
        let before = sum;
        sum += power * weight;
        weight += weight;
        if sum <= before {
            return sum;
        }
    }
}

/// The estimator's correction for saturated registers.
fn tau(share: f64) -> f64 {
    if share <= 0.0 || share >= 1.0 {
        return 0.0;
    }
    let (mut root, mut weight, mut sum) = (share, 1.0, 1.0 - share);
    loop {
        root = root.sqrt();
        let before = sum;
        weight *= 0.5;
        sum -= (1.0 - root).powi(2) * weight;
        if sum >= before {
            return sum / 3.0;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::{collection::vec, prelude::*};

    fn of(precision: u8, hashes: &[u64]) -> Sketch {
        let mut sketch = Sketch::new(precision);
        hashes.iter().for_each(|hash| sketch.add(*hash));
        sketch
    }

    fn merged(one: &Sketch, other: &Sketch) -> Sketch {
        let mut merged = one.clone();
        merged.merge(other);
        merged
    }

    /// Hashes with long runs of zeroes too, which random ones do not have.
    fn hashes() -> impl Strategy<Value = Vec<u64>> {
        vec((any::<u64>(), 0..64_u32).prop_map(|(bits, shift)| bits >> shift), 0..60)
    }

    #[test]
    fn an_estimate_is_off_by_little_from_none_to_millions() {
        for precision in [4, 10, 14, 16] {
            let mut sketch = Sketch::new(precision);
            assert_eq!(sketch.count(), 0);
            let error = 1.04 / count_of(sketch.registers.len()).sqrt();
            let mut added = 0_u32;
            for goal in [1, 5, 100, 3_000, 50_000, 400_000] {
                (added..goal).for_each(|number| sketch.add(hash(&number.to_le_bytes())));
                added = goal;
                let count = f64::from(u32::try_from(sketch.count()).unwrap());
                let off = (count - f64::from(goal)).abs() / f64::from(goal);
                assert!(off < 4.0 * error, "{count} of {goal} with precision {precision}");
            }
        }
    }

    proptest! {
        #[test]
        fn merging_is_as_if_all_had_been_added_to_one(a in hashes(), b in hashes(), p in 4..=16_u8, q in 4..=16_u8) {
            let both = merged(&of(p, &a), &of(q, &b));
            prop_assert_eq!(&both, &of(p.min(q), &[&a[..], &b[..]].concat()));
            prop_assert_eq!(&merged(&of(q, &b), &of(p, &a)), &both);
            prop_assert_eq!(&merged(&both, &of(p, &a)), &both);
        }

        #[test]
        fn registers_come_back(hashes in hashes(), precision in 4..=16_u8) {
            let sketch = of(precision, &hashes);
            prop_assert_eq!(Sketch::of(&sketch.to_registers()), sketch);
        }
    }
}
