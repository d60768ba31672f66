use super::*;

fn ms(ms: u64) -> Duration {
    Duration::from_millis(ms)
}

/// Returns a sample from each owner's in-memory and durable time, in milliseconds.
fn sample(weight: f64, times: &[(u64, u64)]) -> Sample {
    let arrivals = times.iter().map(|(in_memory, durable)| Arrival {
        in_memory: ms(*in_memory),
        durable: ms(*durable),
        lags: Vec::new(),
    });
    Sample { weight, arrivals: arrivals.collect(), is_hinted: false }
}

fn quorum(summary: &Summary, r: u8, w: u8) -> QuorumPrediction {
    let quorums = summary.clone().predict(3, Vec::new()).quorums;
    quorums.into_iter().find(|quorum| (quorum.r, quorum.w) == (r, w)).unwrap()
}

fn thirds(quorum: &QuorumPrediction) -> [f64; 4] {
    DELAYS.map(|delay| (quorum.stale_after(delay) * 3e6).round() / 1e6)
}

#[test]
fn a_read_is_stale_if_it_asks_only_owners_that_lack_the_write() {
    let summary = Summary::of(&Selection::new(3), &[sample(1.0, &[(0, 1), (11, 12), (101, 102)])]);
    assert_eq!(thirds(&quorum(&summary, 1, 1)), [2.0, 2.0, 1.0, 0.0]);
    assert_eq!(thirds(&quorum(&summary, 2, 1)), [1.0, 1.0, 0.0, 0.0]);
    assert_eq!(thirds(&quorum(&summary, 1, 2)), [1.0, 1.0, 1.0, 0.0]);
    for (r, w) in pairs(3).filter(|(r, w)| r + w > 3) {
        assert_eq!(quorum(&summary, r, w).visibility(1.0), Duration::ZERO, "R={r} W={w}");
    }
    assert_eq!(quorum(&summary, 1, 1).visibility(0.999), ms(100));
    assert_eq!(quorum(&summary, 1, 1).write_latency(0.5), ms(1));
}

#[test]
fn a_measured_lag_replaces_the_arrival_of_the_acknowledgement() {
    let predict = |missed_by| {
        let mut sample = sample(1.0, &[(0, 1), (500, 501), (500, 501)]);
        let lag = Lag { sent: ms(1), missed_by: ms(missed_by), round_trip: ms(12) };
        sample.arrivals[1..].iter_mut().for_each(|arrival| arrival.lags.push(lag));
        let summary = Summary::of(&Selection::new(3), &[sample]);
        [1, 2].map(|r| thirds(&quorum(&summary, r, 1)))
    };
    assert_eq!(predict(0), [[0.0; 4]; 2]);
    // With R=2 the second owner is read 6 ms later.
    assert_eq!(predict(5), [[2.0, 2.0, 0.0, 0.0], [0.0; 4]]);
    assert_eq!(predict(15), [[2.0, 2.0, 2.0, 0.0], [1.0, 1.0, 0.0, 0.0]]);
}

#[test]
fn a_write_that_waits_for_one_disk_is_acknowledged_earlier() {
    let samples = [sample(1.0, &[(0, 1), (10, 100), (20, 100)])];
    let [all, one] = [3, 1].map(|max| Summary::of(&Selection::new(3).with_durable_max(max), &samples));
    assert_eq!([&all, &one].map(|summary| quorum(summary, 1, 2).write_latency(0.5)), [ms(100), ms(10)]);
    assert_eq!([&all, &one].map(|summary| thirds(&quorum(summary, 1, 2))[0]), [0.0, 1.0]);
}

#[test]
fn nodes_count_by_their_write_rate_and_failed_writes_only_as_hinted() {
    let selection = Selection::new(3);
    let failed = Sample { is_hinted: true, ..sample(4.0, &[]) };
    let mut summary = Summary::of(&selection, &[sample(3.0, &[(0, 1); 3]), failed]);
    summary.merge(&Summary::of(&selection, &[sample(1.0, &[(0, 1), (5, 6), (5, 6)])]));
    assert_eq!(thirds(&quorum(&summary, 1, 1))[0], 0.5);
    let prediction = summary.predict(3, Vec::new());
    assert_eq!((prediction.samples, prediction.writes, prediction.hinted_share), (2, 8.0, 0.5));
}

#[test]
fn a_single_node_is_never_stale_and_no_samples_predict_nothing() {
    let alone = Summary::of(&Selection::new(3), &[sample(1.0, &[(0, 1)])]);
    assert!(pairs(3).all(|(r, w)| thirds(&quorum(&alone, r, w)) == [0.0; 4]));
    assert_eq!(Summary::of(&Selection::new(3), &[]).predict(3, Vec::new()).quorums, []);
}
