//! The properties of Riak's types and buckets: which are copied, and which can't be.

use crate::output::visible;
use rondel_proto::riak::{
    QuorumArg,
    messages::{RpbBucketProps, RpbCommitHook},
};
use serde_json::{Map, Value};

/// The properties that are fixed when a type is created.
pub(super) const FIXED: [&str; 2] = ["datatype", "consistent"];

/// Returns the properties that Rondel takes, as it spells them.
pub(super) fn copied(props: &RpbBucketProps) -> Map<String, Value> {
    let quorums = quorums(props).into_iter().filter(|(_, wire)| !exceeds_n_val(props, *wire));
    let quorums = quorums.map(|(name, wire)| (name, wire.and_then(quorum)));
    let others = [
        ("n_val", props.n_val.map(Value::from)),
        ("allow_mult", props.allow_mult.map(Value::from)),
        ("last_write_wins", props.last_write_wins.map(Value::from)),
        ("basic_quorum", props.basic_quorum.map(Value::from)),
        ("notfound_ok", props.notfound_ok.map(Value::from)),
        ("write_once", props.write_once.map(Value::from)),
        ("consistent", Some(props.consistent().into())),
        ("datatype", props.datatype.as_deref().map(|name| String::from_utf8_lossy(name).into())),
    ];
    others.into_iter().chain(quorums).filter_map(|(name, value)| Some((name.to_owned(), value?))).collect()
}

/// Returns those of `wanted` that differ from `present`.
pub(super) fn differing(wanted: &Map<String, Value>, present: &Map<String, Value>) -> Map<String, Value> {
    let is_equal = |name: &str, value: &Value| present.get(name).unwrap_or(&Value::Bool(false)) == value;
    wanted
        .iter()
        .filter(|(name, value)| !is_equal(name, value))
        .map(|(name, value)| (name.clone(), value.clone()))
        .collect()
}

/// Describes the properties that are not copied.
pub(super) fn left_behind(props: &RpbBucketProps) -> Vec<String> {
    let hook = |hook: &RpbCommitHook| match &hook.modfun {
        Some(function) => format!("the hook {}:{}", visible(&function.module), visible(&function.function)),
        None => format!("the hook {}", visible(hook.name.as_deref().unwrap_or_default())),
    };
    let hooks = props.precommit.iter().chain(&props.postcommit);
    let mut lost = Vec::from_iter(hooks.map(|it| format!("{}; write it again in JavaScript", hook(it))));

    lost.extend(
        props
            .backend
            .iter()
            .map(|name| format!("the backend {}; if it expires keys, set `ttl`", visible(name))),
    );
    let index = props.search_index.iter().filter(|name| *name != "_dont_index_");
    lost.extend(
        index.map(|name| format!("the search index {}; create it with `rondel search`", visible(name))),
    );
    lost.extend(props.search().then(|| "Riak Search 1.0".to_owned()));

    let custom = props.chash_keyfun.iter().filter(|it| it.function != "chash_std_keyfun");
    lost.extend(custom.map(|it| format!("the key function {}", visible(&it.function))));
    let excessive = quorums(props).into_iter().filter(|(_, wire)| exceeds_n_val(props, *wire));
    lost.extend(excessive.map(|(name, _)| format!("`{name}`, which exceeds n_val")));
    lost
}

fn quorums(props: &RpbBucketProps) -> [(&'static str, Option<u32>); 6] {
    [("r", props.r), ("pr", props.pr), ("w", props.w), ("pw", props.pw), ("dw", props.dw), ("rw", props.rw)]
}

fn exceeds_n_val(props: &RpbBucketProps, wire: Option<u32>) -> bool {
    matches!(wire.map(QuorumArg::from_wire), Some(QuorumArg::Count(count)) if count > props.n_val())
}

fn quorum(wire: u32) -> Option<Value> {
    match QuorumArg::from_wire(wire) {
        QuorumArg::Default => None,
        QuorumArg::Count(count) => Some(count.into()),
        QuorumArg::One => Some(1.into()),
        word => Some(word.to_string().into()),
    }
}
