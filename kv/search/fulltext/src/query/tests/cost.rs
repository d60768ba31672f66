//! Bounds on the time and memory of a search.

use super::*;
use std::ops::ControlFlow;

#[test]
fn a_phrase_search_can_be_interrupted_within_one_document() {
    let schema = schema("_auto");
    let segments = [open(build_json(&schema, &[&format!("{:?}", "x ".repeat(10_000))]))];
    let run = |q| {
        let mut checkpoints = 0..100;
        let hook = move || checkpoints.next().map_or(ControlFlow::Break(()), |_| ControlFlow::Continue(()));
        preemption::interruptible(hook, || search(&schema, &segments, &text(q)).unwrap().hits.len())
    };

    assert_eq!(run(r#""x x x"~2"#), None);
    assert_eq!(run("x"), Some(1));
}

#[test]
fn hits_with_too_many_bytes_of_sort_values_are_refused() {
    let schema = schema("_yz_default");
    let object = format!(r#"{{"a_s":"{}"}}"#, "x".repeat(1_024));
    let segments = vec![open(build_json(&schema, &[object.as_str(); 100])); 8];
    let query = QueryText { sort: Some(["a_s asc"; 16].join(",")), ..text("*:*") };

    assert!(search(&schema, &segments[..1], &query).is_ok());
    assert!(search(&schema, &segments, &query).unwrap_err().to_string().contains("sort values"));
}
