//! `rondel staleness` with real nodes. The simulator checks the accuracy of the prediction.

use crate::harness::{Dev, eventually, json, rondel};

#[test]
fn staleness_is_predicted_by_type_and_checked_by_a_probe() {
    let dev = Dev::start(3);
    let admin = dev.address("node1", "admin");
    let run = |words: &[&str]| rondel(words.iter().chain(&["--admin", &admin]));
    run(&["bucket-type", "create", "pairs", "n_val=2", "placement=bucket", "--activate"]).ok();
    assert!(run(&["staleness"]).ok().contains("no prediction"));

    let probe = ["staleness", "--type", "pairs", "--probe", "--seconds", "1", "--format", "json"];
    let told = eventually("a probe that reads with every quorum", || {
        let told = json(&run(&probe).ok());
        let reads =
            |seen: &serde_json::Value| seen["reads"].as_u64() > Some(0) && seen["predicted"].is_number();
        told["probe"]["observations"].as_array().unwrap().iter().all(reads).then_some(told)
    });
    assert_eq!((&told["n"], told["quorums"].as_array().unwrap().len()), (&2.into(), 4), "{told}");
    for seen in told["probe"]["observations"].as_array().unwrap() {
        assert!(seen["real_after_us"].as_u64() >= seen["after_us"].as_u64(), "{seen}");
        if seen["r"] == 2 || seen["w"] == 2 {
            assert!(seen["stale"] == 0 && seen["predicted"] == 0.0, "{seen}");
        }
    }
    let text = run(&["staleness", "--type", "pairs"]).ok();
    assert!(text.starts_with("type pairs, N=2: ") && text.contains("99.9 % VISIBLE"), "{text}");
    assert!(run(&["staleness", "--type", "default"]).ok().contains("N=3: 0 sampled writes"));
    run(&["staleness", "--type", "nonesuch"]).fails(1, &["nonesuch", "rondel bucket-type list"]);
}
