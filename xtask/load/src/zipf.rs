//! The Zipfian key distribution of YCSB, drawn exactly by inverting its cumulative distribution.

/// Key i is (i + 1) to this power times rarer than key 0, as in YCSB and `rondel bench`.
const EXPONENT: f64 = 0.99;

/// The cumulative weights of the keys, most popular first.
pub(crate) struct Zipf(Vec<f64>);

impl Zipf {
    pub(crate) fn new(keys: u64) -> Self {
        let cumulative = (1..=keys).scan(0.0, |sum, rank| {
            *sum += (rank as f64).powf(-EXPONENT);
            Some(*sum)
        });
        Self(cumulative.collect())
    }

    /// Returns the key at a quantile of the requests, from 0 to 1.
    pub(crate) fn key_at(&self, quantile: f64) -> u64 {
        let Some((total, others)) = self.0.split_last() else { return 0 };
        others.partition_point(|sum| *sum <= quantile * total) as u64
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_is_drawn_in_proportion_to_its_rank() {
        let (zipf, draws) = (Zipf::new(100), 100_000);
        let keys: Vec<_> = (0..draws).map(|draw| zipf.key_at(f64::from(draw) / f64::from(draws))).collect();
        let count = |key| keys.iter().filter(|drawn| **drawn == key).count() as f64;
        for (key, rarer) in [(1, 1.986), (9, 9.772), (99, 95.5)] {
            assert!((count(0) / count(key) / rarer - 1.0).abs() < 0.01, "key {key}");
        }
        assert_eq!((zipf.key_at(1.0), Zipf::new(1).key_at(0.9)), (99, 0));
    }
}
