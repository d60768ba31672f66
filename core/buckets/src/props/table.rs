//! The table of supported bucket properties, each with its name, parser and formatter.

use super::{
    DataType, HookName, Props, Repl, SyncOnWrite,
    placement::{self, KEY_FUNCTION, PLACEMENT},
    value,
};
use rondel_core::ring::REPLICAS_MAX;
use serde_json::{Map, Value, json};

/// One property.
pub(super) struct Property {
    pub(super) name: &'static str,
    /// Sets the property. An error is worded as the rest of a sentence that begins with its name.
    pub(super) set: fn(&mut Props, &Value) -> Result<(), String>,
    /// Returns the value, or `None` if the property is not reported.
    pub(super) get: fn(&Props) -> Option<Value>,
}

macro_rules! properties {
    ($($name:literal: |$props:ident, $value:ident| $set:expr, $get:expr;)*) => {
        /// The settable properties. `n_val` comes first, because others are checked against it.
        pub(super) const PROPERTIES: &[Property] = &[$(Property {
            name: $name,
            set: |$props, $value| { $set; Ok(()) },
            get: |$props| { $get },
        }),*];
    };
}

properties! {
    "n_val": |props, value| props.n_val = value::small(value, 1..=most_replicas())?, Some(props.n_val.into());
    "allow_mult": |props, value| props.allow_mult = value::boolean(value)?, Some(props.allow_mult.into());
    "last_write_wins": |props, value| props.last_write_wins = value::boolean(value)?,
        Some(props.last_write_wins.into());
    "r": |props, value| props.r = value::quorum(value, 1)?, Some(value::of_quorum(props.r));
    "w": |props, value| props.w = value::quorum(value, 1)?, Some(value::of_quorum(props.w));
    "pr": |props, value| props.pr = value::quorum(value, 0)?, Some(value::of_quorum(props.pr));
    "pw": |props, value| props.pw = value::quorum(value, 0)?, Some(value::of_quorum(props.pw));
    "dw": |props, value| props.dw = value::quorum(value, 0)?, Some(value::of_quorum(props.dw));
    "rw": |props, value| props.rw = value::quorum(value, 1)?, Some(value::of_quorum(props.rw));
    "node_confirms": |props, value| props.node_confirms = value::small(value, 0..=most_replicas())?,
        Some(props.node_confirms.into());
    "basic_quorum": |props, value| props.basic_quorum = value::boolean(value)?, Some(props.basic_quorum.into());
    "notfound_ok": |props, value| props.notfound_ok = value::boolean(value)?, Some(props.notfound_ok.into());
    "sync_on_write": |props, value| props.sync_on_write = sync_on_write(value)?,
        Some(word_of(props.sync_on_write).into());
    "write_once": |props, value| props.write_once = value::boolean(value)?, Some(props.write_once.into());
    "consistent": |props, value| props.set_consistent(value::boolean(value)?), Some(props.is_consistent().into());
    "placement": |props, value| props.set_placement(placement::parse(value)?), props.others.get(PLACEMENT).cloned();
    "datatype": |props, value| props.datatype = Some(datatype(value)?),
        props.datatype.map(|datatype| datatype.word().into());
    "hll_precision": |props, value| props.hll_precision = value::small(value, 4..=16)?,
        (props.datatype == Some(DataType::Hll)).then(|| props.hll_precision.into());
    "precommit": |props, value| props.precommit = HookName::list_of_json(value)?, Some(hooks(&props.precommit));
    "postcommit": |props, value| props.postcommit = HookName::list_of_json(value)?,
        Some(hooks(&props.postcommit));
    "ttl": |props, value| props.ttl = value::ttl(value)?, Some(value::of_ttl(props.ttl));
    "repl": |props, value| props.repl = repl(value)?, (props.repl != Repl::Both).then(|| of_repl(props.repl));
    "old_vclock": |props, value| props.vclock_limits[0] = value::number(value, 1..=u32::MAX)?,
        Some(props.vclock_limits[0].into());
    "young_vclock": |props, value| props.vclock_limits[1] = value::number(value, 0..=u32::MAX)?,
        Some(props.vclock_limits[1].into());
    "big_vclock": |props, value| props.vclock_limits[2] = value::number(value, 1..=u32::MAX)?,
        Some(props.vclock_limits[2].into());
    "small_vclock": |props, value| props.vclock_limits[3] = value::number(value, 1..=u32::MAX)?,
        Some(props.vclock_limits[3].into());
}

/// Riak properties that are accepted and ignored, so that clients can write back what they read.
pub(super) const PASSED_OVER: [&str; 7] =
    ["name", "active", "claimant", "dvv_enabled", "stat_tracked", "aae_tree_exclude", "backend"];

/// Properties that accept only one value: name, value and reason.
pub(super) fn fixed() -> [(&'static str, Value, &'static str); 2] {
    [
        ("linkfun", function("riak_kv_wm_link_walker", "mapreduce_linkfun"), "there is no other"),
        ("search", false.into(), "set search_index instead"),
    ]
}

impl Props {
    /// Returns the names of the properties that can be set.
    #[doc(hidden)]
    pub fn names() -> impl Iterator<Item = &'static str> {
        PROPERTIES.iter().map(|property| property.name).chain([super::SEARCH_INDEX])
    }

    /// Returns all properties by name, in Riak's format.
    #[must_use]
    pub fn to_json(&self) -> Map<String, Value> {
        let own =
            PROPERTIES.iter().filter_map(|property| Some((property.name.to_owned(), (property.get)(self)?)));
        let key_function = (KEY_FUNCTION.to_owned(), placement::key_function(self.placement()));
        let fixed =
            fixed().into_iter().map(|(name, value, _)| (name.to_owned(), value)).chain([key_function]);
        let others = self
            .others
            .iter()
            .filter(|(name, _)| !super::n_val_move::HIDDEN_ENTRIES.contains(&name.as_str()));
        let others = others.map(|(name, value)| (name.clone(), value.clone()));
        let mut all: Vec<(String, Value)> = own.chain(fixed).chain(others).collect();
        all.sort_by(|a, b| a.0.cmp(&b.0));
        all.into_iter().collect()
    }
}

fn most_replicas() -> u8 {
    u8::try_from(REPLICAS_MAX).unwrap_or(u8::MAX)
}

fn function(module: &str, function: &str) -> Value {
    json!({ "mod": module, "fun": function })
}

fn hooks(names: &[HookName]) -> Value {
    names.iter().map(HookName::to_json).collect()
}

fn datatype(value: &Value) -> Result<DataType, String> {
    let known = DataType::ALL.into_iter().find(|datatype| value.as_str() == Some(datatype.word()));
    known.ok_or_else(|| format!("is {value}; give counter, set, gset, map or hll"))
}

fn sync_on_write(value: &Value) -> Result<SyncOnWrite, String> {
    let all = [SyncOnWrite::Backend, SyncOnWrite::All, SyncOnWrite::One];
    let known = all.into_iter().find(|sync| value.as_str() == Some(word_of(*sync)));
    known.ok_or_else(|| format!("is {value}; give backend, all or one"))
}

fn repl(value: &Value) -> Result<Repl, String> {
    match value.as_str() {
        Some("both") => Ok(Repl::Both),
        Some("realtime") => Ok(Repl::Realtime),
        Some("fullsync") => Ok(Repl::Fullsync),
        _ => match value::boolean(value) {
            Ok(travels) => Ok(if travels { Repl::Both } else { Repl::Off }),
            Err(_) => Err(format!("is {value}; give true, false, realtime or fullsync")),
        },
    }
}

fn of_repl(repl: Repl) -> Value {
    match repl {
        Repl::Both => true.into(),
        Repl::Realtime => "realtime".into(),
        Repl::Fullsync => "fullsync".into(),
        Repl::Off => false.into(),
    }
}

fn word_of(sync_on_write: SyncOnWrite) -> &'static str {
    match sync_on_write {
        SyncOnWrite::Backend => "backend",
        SyncOnWrite::All => "all",
        SyncOnWrite::One => "one",
    }
}
