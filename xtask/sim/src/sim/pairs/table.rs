//! Coverage table: how many seeds combined each pair of faults.

use super::Trouble;
use std::{collections::BTreeMap, fmt};

/// For each pair of faults, the number of seeds in which they overlapped.
#[derive(Debug, Clone, Default)]
pub(crate) struct Table(BTreeMap<[Trouble; 2], u32>);

impl Table {
    /// Adds the pairs of a seed, each once.
    pub(crate) fn add(&mut self, met: impl IntoIterator<Item = [Trouble; 2]>) {
        for pair in met {
            *self.0.entry(pair).or_default() += 1;
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    fn of(&self, one: Trouble, other: Trouble) -> u32 {
        self.0.get(&[one.min(other), one.max(other)]).copied().unwrap_or_default()
    }

    /// The pairs that no seed had.
    fn missing(&self) -> usize {
        let all = Trouble::ALL.iter().enumerate();
        let all = all.flat_map(|(at, one)| Trouble::ALL[at..].iter().map(|other| (*one, *other)));
        all.filter(|(one, other)| self.of(*one, *other) == 0).count()
    }
}

impl fmt::Display for Table {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(out, "Seeds in which two troubles overlapped:")?;
        for (at, one) in Trouble::ALL.iter().enumerate() {
            write!(out, "{one:>16}")?;
            for other in &Trouble::ALL[..=at] {
                write!(out, "{:>5}", self.of(*one, *other))?;
            }
            writeln!(out)?;
        }
        write!(out, "{:>16}", "")?;
        for one in Trouble::ALL {
            write!(out, " {:.4}", format!("{one:<4}"))?;
        }
        match self.missing() {
            0 => write!(out, "\nEvery pair has overlapped."),
            missing => write!(out, "\n{missing} pairs have not overlapped."),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pair_is_counted_whichever_comes_first() {
        let mut table = Table::default();
        table.add([[Trouble::Kill, Trouble::Slow], [Trouble::Kill, Trouble::Kill]]);
        table.add([[Trouble::Kill, Trouble::Slow]]);
        assert_eq!((table.of(Trouble::Slow, Trouble::Kill), table.of(Trouble::Kill, Trouble::Kill)), (2, 1));
        assert!(table.to_string().ends_with("134 pairs have not overlapped."));
    }
}
