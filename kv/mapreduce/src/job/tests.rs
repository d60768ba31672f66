use super::*;
use fastrand::Rng;
use serde_json::json;

const SAMPLES: [&str; 7] = [
    r#"{"inputs":[["b","k"],["b",{"base64":"/w=="},{"n":1},"t"],[["t","b"],"k"]],"query":[],"timeout":5}"#,
    r#"{"inputs":["t","b"],"query":[{"link":{"bucket":"_","tag":"x","keep":true}},{"map":{"name":"Riak.mapValues"}}]}"#,
    r#"{"inputs":{"bucket":"b","key_filters":[["or",[["tokenize","-",1],["string_to_int"],["between",1,2.5]],
        [["not",[["matches","a+"]]],["similar_to","ab",1]]]]},"query":[{"reduce":{"language":"erlang",
        "module":"riak_kv_mapreduce","function":"reduce_sum","arg":null,"keep":false}}],"progress":true}"#,
    r#"{"inputs":{"bucket":["t","b"],"index":"a_int","start":1,"end":"9"},"query":[{"map":{"bucket":"f","key":"g"}}]}"#,
    r#"{"inputs":"b","query":[{"map":{"module":"rondel","function":"map_field","arg":["a",0]}},{"reduce":{"source":"f"}}]}"#,
    r#"{"inputs":{"bucket":"b","index":"i","query":"a:b","filter":"c:d"},"query":[]}"#,
    r#"{"inputs":{"module":"yokozuna","function":"mapred_search","arg":["i","a:b","c:d"]},"query":[]}"#,
];

#[test]
fn every_form_of_input_names_its_bucket_and_only_the_last_phase_is_kept_by_default() {
    let expected: [(&str, &[u32]); 7] = [
        ("b", &[0]),
        ("t/b", &[0, 1]),
        ("b", &[]),
        ("t/b", &[0]),
        ("b", &[1]),
        ("index/i", &[0]),
        ("index/i", &[0]),
    ];
    for (sample, (bucket, kept)) in SAMPLES.into_iter().zip(expected) {
        let job = parse(sample.as_bytes()).unwrap();
        assert_eq!(json::shown(job.bucket().kind(), job.bucket().name()), bucket, "{sample}");
        assert_eq!(job.kept_phases(), kept, "{sample}");
    }
}

#[test]
fn an_invalid_job_is_refused_with_the_part_that_is_wrong() {
    let with = |phase: Value| json!({"inputs": "b", "query": [{"map": {"name": "Riak.mapValues"}}, phase]});
    for (job, why) in [
        (json!({"inputs": "b"}), "`query` is missing"),
        (json!({"inputs": [], "query": []}), "inputs: the list of keys is empty"),
        (json!({"inputs": [["b", ""]], "query": []}), "inputs: "),
        (json!({"inputs": [["b"]], "query": []}), r#"`["b"]` is not [bucket, key]"#),
        (
            json!({"inputs": {"index": "i", "query": 7}, "query": []}),
            "the query of a search must be a string",
        ),
        (json!({"inputs": {"index": "i", "query": "a:b", "rows": 1}, "query": []}), "`rows` is unknown"),
        (json!({"inputs": {"module": "m", "function": "f", "arg": []}, "query": []}), "an Erlang function"),
        (
            json!({"inputs": {"bucket": "b", "index": "a_bin", "key": "x", "max_results": 1}, "query": []}),
            "`max_results`",
        ),
        (json!({"inputs": "b", "query": [], "timeout": "1s"}), "`timeout` must be a number"),
        (with(json!({"filter": {}})), "phase 1: the field `filter` is unknown"),
        (with(json!({"map": {"name": "Riak.map"}})), "there are Riak.filterNotFound, "),
        (with(json!({"map": {"language": "erlang", "source": "fun"}})), "worker_startup_failed"),
        (with(json!({"map": {"module": "riak_kv_mapreduce", "function": "reduce_sum"}})), "rondel:map_field"),
        (with(json!({"map": {"module": "rondel", "function": "map_field"}})), "`arg`"),
        (with(json!({"map": {"language": "lua", "source": "f"}})), "`lua` is unknown"),
        (json!({"inputs": "b", "query": vec![json!({"link": {}}); 33]}), "at most 32"),
    ] {
        let error = parse(job.to_string().as_bytes()).unwrap_err();
        assert!(error.contains(why), "{job}: {error}");
    }
    assert!(parse(&vec![b' '; JOB_BYTES_MAX + 1]).unwrap_err().contains("at most 4194304"));
    let nested = format!(r#"{{"query":[],"inputs":{}{}}}"#, "[".repeat(100_000), "]".repeat(100_000));
    assert!(parse(nested.as_bytes()).unwrap_err().contains("recursion limit"));
}

#[test]
fn a_value_with_very_many_parts_stays_text_or_is_refused() {
    let large = format!("[{}0]", r#"{"":0},"#.repeat(120_000));
    let with_large = |job: &str| parse(job.replace("LARGE", &large).as_bytes());

    let job = with_large(r#"{"inputs":"b","query":[{"map":{"source":"f","arg":LARGE}}]}"#).unwrap();
    assert_eq!(job.phases[0].arg, large);
    for job in [r#"{"inputs":[["b","k",LARGE]],"query":[]}"#, r#"{"inputs":"b","query":[],"timeout":LARGE}"#]
    {
        assert!(with_large(job).unwrap_err().contains("48 MiB"), "{job}");
    }
}

#[test]
fn source_may_have_line_breaks_and_bare_backslashes_as_in_riak() {
    let read = Job::read_json(b"[\"/\\w\\\\w/\n\\\"\\n\",\n1]").unwrap();
    assert_eq!(read, json!(["/\\w\\w/\n\"\n", 1]));
    assert!(Job::read_json(b"[1,]").unwrap_err().to_string().contains("line 1 column 4"));
}

fn subtrees(value: &Value, all: &mut Vec<Value>) {
    all.push(value.clone());
    value.as_array().into_iter().flatten().for_each(|child| subtrees(child, all));
    value.as_object().into_iter().flat_map(Map::values).for_each(|child| subtrees(child, all));
}

/// Replaces or removes a random part of a value.
fn mutate(value: &mut Value, parts: &[Value], rng: &mut Rng) {
    match value {
        Value::Array(items) if !items.is_empty() && rng.u8(..8) > 0 => match rng.usize(..items.len()) {
            index if rng.u8(..6) == 0 => drop(items.remove(index)),
            index => mutate(&mut items[index], parts, rng),
        },
        Value::Object(fields) if !fields.is_empty() && rng.u8(..8) > 0 => {
            let index = rng.usize(..fields.len());
            fields.values_mut().skip(index).take(1).for_each(|field| mutate(field, parts, rng));
        }
        _ => value.clone_from(&parts[rng.usize(..parts.len())]),
    }
}

/// Mutates the structure of valid jobs, and then sometimes their bytes.
#[test]
fn no_job_makes_the_parser_or_its_key_filters_panic() {
    let samples = SAMPLES.map(|sample| serde_json::from_str::<Value>(sample).unwrap());
    let mut parts =
        vec![json!(""), json!(-1), json!(u64::MAX), json!(1e308), json!("é".repeat(600)), json!({})];
    samples.iter().for_each(|sample| subtrees(sample, &mut parts));
    let (mut rng, mut outcomes) = (Rng::with_seed(1), [0, 0]);
    for _ in 0..20_000 {
        let mut job = samples[rng.usize(..samples.len())].clone();
        (0..rng.u8(1..4)).for_each(|_| mutate(&mut job, &parts, &mut rng));
        let mut bytes = job.to_string().into_bytes();
        if rng.u8(..4) == 0 {
            let at = rng.usize(..bytes.len());
            bytes[at] = rng.u8(..);
        }
        let parsed = parse(&bytes);
        outcomes[usize::from(parsed.is_ok())] += 1;
        match parsed {
            Ok(job) => {
                assert!(!job.bucket().name().is_empty() && job.timeout <= TIMEOUT_MAX);
                if let Inputs::Bucket(_, filter) = job.inputs {
                    filter.matches(b"1-\xFF");
                }
            }
            Err(why) => assert!(why.len() < 4_000, "{why}"),
        }
    }
    assert!(outcomes.iter().all(|count| *count > 1_000), "{outcomes:?}");
}
