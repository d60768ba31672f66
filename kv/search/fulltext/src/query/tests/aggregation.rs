//! Facets and statistics, with tallies that pass through JSON as they do between nodes.

use super::*;
use serde_json::json;

/// Puts each pair of objects on a node of its own.
fn aggregate(objects: &[&str], request: &Aggregations) -> Result<Aggregates, SearchError> {
    let schema = schema("_auto");
    let text = text("-hidden:true");
    let query = Query::parse(&schema, &text)?;
    let aggregator = Aggregator::new(&schema, request, &text, &QueryOptions::default())?;

    let mut tallies = Vec::new();
    for objects in objects.chunks(2) {
        let segments = [open(build_json(&schema, objects))];
        let view = View { segments: &segments, partition_bits: 0, partitions: &[0], now_ms: 0 };
        let (_, own) = aggregator.search(&query, &view, &Statistics::default(), 0, None, |_| 0)?;
        tallies.extend(serde_json::from_str::<Vec<Tally>>(&json!(own).to_string()).unwrap());
    }
    Ok(aggregator.merge(&tallies)?)
}

#[test]
fn a_match_counts_once_for_each_of_its_values_as_written() {
    let objects = [
        r#"{"a":["X","X",10]}"#,
        r#"{"a":["X","x",9]}"#,
        r#"{"a":["007","10"]}"#,
        "{}",
        r#"{"a":9,"hidden":true}"#,
    ];
    let all = FieldFacet::new("a");
    let page = FieldFacet { is_sorted_by_value: true, offset: 1, limit: Some(2), ..all.clone() };
    let top = FieldFacet { limit: Some(1), ..all.clone() };
    let request =
        Aggregations { fields: vec![all, page, top], queries: vec!["a:9".into()], ..Aggregations::default() };

    let Aggregates { fields, queries, .. } = aggregate(&objects, &request).unwrap();
    assert_eq!(json!(fields[0].counts), json!([["10", 2], ["X", 2], ["007", 1], ["9", 1], ["x", 1]]));
    assert_eq!(json!(fields[1].counts), json!([["9", 1], ["10", 2]]));
    assert_eq!(json!(fields[2].counts), json!([["10", 2]]));
    assert_eq!((fields[0].missing, queries[0].1), (1, 1));
}

#[test]
fn ranges_have_decimal_and_calendar_bounds() {
    let objects = [r#"{"a":[0.3,0.35]}"#, r#"{"a":"-1"}"#, r#"{"a":0.4}"#, r#"{"a":"2024-02-29"}"#];
    let ranges = |start, end, gap| {
        let request =
            Aggregations { ranges: vec![RangeFacet::new("a", start, end, gap)], ..Aggregations::default() };
        aggregate(&objects, &request).map(|mut aggregates| aggregates.ranges.remove(0))
    };

    let numbers = ranges("0.1", "0.4", "0.1").unwrap();
    assert_eq!(json!(numbers.counts), json!([["0.1", 0], ["0.2", 0], ["0.3", 1]]));
    assert_eq!([numbers.before, numbers.between, numbers.after], [1, 1, 1]);
    let dates = ranges("2024-02-01", "2024-03-02", "+1MONTH").unwrap();
    assert_eq!(json!(dates.counts), json!([["2024-02-01T00:00:00Z", 1], ["2024-03-01T00:00:00Z", 0]]));
    assert_eq!(ranges("2024-02", "2024-04", "+1MONTH").unwrap().counts, dates.counts);
    assert_eq!(ranges("2024", "2025", "+1YEAR").unwrap().counts[0].0, "2024-01-01T00:00:00Z");

    for (gap, why) in [("0", "positive"), ("0.00001", "at most 10000"), ("x", "must be numbers")] {
        assert!(ranges("0", "1", gap).unwrap_err().to_string().contains(why), "{gap}");
    }
}

#[test]
fn integer_sums_are_exact_and_odd_values_are_reported() {
    // These distinct values overflow the dictionary of a small segment, so they are read from the column.
    let uncached = json!({ "d": (1..=2000).collect::<Vec<_>>() }).to_string();
    let objects = [
        r#"{"a":9007199254740993,"b":100000000000000000000000000000000000000001,"c":0.5}"#,
        r#"{"a":"n/a","c":"1.5"}"#,
        r#"{"a":"2","b":-2,"c":2.5}"#,
        &uncached,
    ];
    let request =
        Aggregations { stats: ["a", "b", "c", "d", "e"].map(String::from).into(), ..Aggregations::default() };

    let stats = aggregate(&objects, &request).unwrap().stats;
    let sums: Vec<_> = stats.iter().map(|stats| &stats.sum).collect();
    assert_eq!(json!(sums), json!([9_007_199_254_740_995_u64, "9".repeat(41), 4.5, 2_001_000, null]));
    assert_eq!(
        json!([stats[0].min, stats[0].count, stats[0].ignored, stats[0].missing]),
        json!([2, 2, 1, 1])
    );
    assert_eq!((stats[2].mean, stats[2].stddev), (Some(1.5), Some(1.0)));
}
