//! Reports another store's results in the format of `rondel bench`.

use crate::bench::client::{DataKind, Latency, Load, LoadSummary, Report, RequestStats, VALUE_BYTES};
use std::{collections::BTreeMap, time::Duration};
use xtask_load::{Answers, Protocol};

/// Runs the load on nodes of another store. With `preload`, it writes every key first.
///
/// # Errors
/// As [`xtask_load::run`].
pub(super) async fn report(
    protocol: Protocol,
    hosts: &[String],
    load: Load,
    preload: bool,
) -> anyhow::Result<Report> {
    let asked = xtask_load::Load {
        protocol,
        hosts: hosts.to_vec(),
        connections: load.connections,
        keys: load.keys,
        value_bytes: VALUE_BYTES as usize,
        read_share: load.read_share,
        is_zipfian: load.of == DataKind::ZipfianValues,
        preload,
        warmup: Duration::from_secs(load.warmup.into()),
        measured: Duration::from_secs(load.seconds.into()),
        seed: load.seed,
    };
    Ok(of_mix(xtask_load::run(&asked).await?, load.seconds))
}

fn of_mix([gets, puts]: [Answers; 2], seconds: u32) -> Report {
    let (gets, puts) = (of(gets, true, seconds), of(puts, false, seconds));
    Report { ops_per_s: gets.ops_per_s + puts.ops_per_s, puts: puts.puts, ..gets }
}

/// Summarizes the answers of a load that was measured for `seconds`.
pub(crate) fn of(answers: Answers, reads: bool, seconds: u32) -> Report {
    let Answers { measured_from_unix_ms, latencies, errors } = answers;
    let ops = latencies.len();
    // The latency percentile, given in thousandths.
    let within = |thousandths: usize| {
        let latency = latencies.get((ops * thousandths).div_ceil(1000).checked_sub(1)?)?;
        Some(latency.as_secs_f64() * 1e3)
    };
    let latency_ms = within(500).zip(within(990)).zip(within(999));
    let latency_ms = latency_ms.map(|((p50, p99), p99_9)| Latency { p50, p99, p99_9 });
    let asked = RequestStats { ops: ops as u64, notfound: 0, errors, latency_ms };
    let other = RequestStats { ops: 0, notfound: 0, errors: BTreeMap::new(), latency_ms: None };
    let (gets, puts) = if reads { (asked, other) } else { (other, asked) };
    let load = LoadSummary { measured_from_unix_ms, seconds, not_started: 0 };
    Report { ops_per_s: ops as f64 / f64::from(seconds), gets, puts, load }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn answers_of_either_kind_have_their_rate_and_percentiles() {
        let latencies = (1..=200).map(Duration::from_millis).collect::<Vec<_>>();
        let answers = Answers { measured_from_unix_ms: 7000, latencies, errors: BTreeMap::new() };
        let gets = of(answers.clone(), true, 2);
        assert_eq!((gets.ops_per_s, gets.gets.ops, gets.puts.ops), (100.0, 200, 0));
        assert_eq!(gets.gets.latency_ms, Some(Latency { p50: 100.0, p99: 198.0, p99_9: 200.0 }));
        assert_eq!(gets.window(), (Duration::from_secs(7), Duration::from_secs(9)));
        let few = Answers { latencies: vec![Duration::from_secs(1); 10], ..answers.clone() };
        let mix = of_mix([answers.clone(), few], 2);
        assert_eq!((mix.ops_per_s, mix.gets.ops, mix.puts.ops), (105.0, 200, 10));
        assert_eq!(of(answers, false, 2).puts.ops, 200);
        assert_eq!(of(Answers::default(), true, 2).gets.latency_ms, None);
    }
}
