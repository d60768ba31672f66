//! `rondel bucket-type`: manages bucket types and their properties, with the subcommands of `riak-admin bucket-type`.

use super::{
    cluster::{change, get},
    times,
    wait::Wait,
};
use crate::{
    failure::{Kind, failure, failure_of},
    irreversible,
    output::{Output, Report, shell_word},
    rt,
    targets::{AdminHosts, ByName},
};
use clap::{Args, Subcommand};
use rondel_admin::api::{
    bucket_types::{BucketType, BucketTypes, TypeChange, TypeName},
    status::Status,
};
use rondel_kv::PropsChange;
use serde::Serialize;
use serde_json::{Map, Value, json};
use std::{
    io::{self, Write},
    time::Duration,
};

/// What to do with bucket types.
#[derive(Subcommand, Debug)]
pub(crate) enum Command {
    /// Create a bucket type; until it is activated it can be created again with other properties
    #[command(after_help = "With consistent=true, the type's keys are linearizable.")]
    Create(Create),
    /// Activate a bucket type on all nodes, or cancel its deletion
    Activate(ByName),
    /// Change properties of an active bucket type
    Update(Properties),
    /// Delete a bucket type that has no keys, with its grants and quotas
    Delete(DeleteOptions),
    /// List the bucket types
    #[command(visible_alias = "ls")]
    List(AdminHosts),
    /// Show the properties of a bucket type
    Status(ByName),
}

#[derive(Args, Debug)]
pub(crate) struct Create {
    #[command(flatten)]
    properties: Properties,
    /// Also activate the type
    #[arg(long)]
    activate: bool,
}

#[derive(Args, Debug)]
pub(crate) struct Properties {
    /// The name of the bucket type
    name: String,
    /// Properties: NAME=VALUE, such as allow_mult=false or placement=bucket, or JSON as riak-admin takes it:
    /// {"props":{"n_val":2}}
    #[arg(value_name = "PROPERTY")]
    properties: Vec<String>,
    #[command(flatten)]
    hosts: AdminHosts,
}

#[derive(Args, Debug)]
pub(crate) struct DeleteOptions {
    #[command(flatten)]
    target: ByName,
    /// Wait until the type is gone, which takes a day after the deletion of its last key
    #[arg(long)]
    wait: bool,
    /// Give up waiting after this time, such as 90s or 10m
    #[arg(long, value_name = "TIME", value_parser = times::seconds, requires = "wait")]
    timeout: Option<u64>,
}

/// The result of changing a bucket type.
#[derive(Serialize)]
struct Confirmation {
    name: String,
    done: &'static str,
}

impl Report for Confirmation {
    fn text(&self, out: &mut dyn Write) -> io::Result<()> {
        let name = shell_word(&self.name);
        writeln!(out, "{name} {}", self.done)?;
        match self.done {
            CREATED => writeln!(out, "`rondel bucket-type activate {name}` activates it"),
            _ => Ok(()),
        }
    }
}

const CREATED: &str = "created";
/// A cluster with fewer replicas than this keeps their number.
const REPLICAS_DEFAULT: u64 = rondel_core::node::REPLICAS_DEFAULT as u64;

/// Runs a `rondel bucket-type` subcommand.
pub(crate) fn run(command: Command, output: Output) -> anyhow::Result<()> {
    rt::single_threaded()?.block_on(async {
        match command {
            Command::Create(Create { properties, activate }) => {
                let Properties { name, properties, hosts } = properties;
                let props = read(&properties)?;
                if activate && all(&hosts).await?.bucket_types.iter().any(|kind| kind.matches(&name, &props))
                {
                    return Ok(output
                        .report(&Confirmation { name, done: "is active already, with these properties" })?);
                }
                if activate {
                    confirm_effects(&hosts, &props, output).await?;
                }
                set(&hosts, "create", TypeChange { name: name.clone(), props }, output).await?;
                if !activate {
                    return Ok(output.report(&Confirmation { name, done: CREATED })?);
                }
                send(&hosts, "activate", &TypeName { name: name.clone() }).await?;
                Ok(output.report(&Confirmation { name, done: "created and activated" })?)
            }
            Command::Activate(ByName { name, hosts }) => {
                if let Ok(BucketType { active: false, props, .. }) = one(&hosts, &name).await {
                    confirm_effects(&hosts, &props, output).await?;
                }
                send(&hosts, "activate", &TypeName { name: name.clone() }).await?;
                Ok(output.report(&Confirmation { name, done: "activated" })?)
            }
            Command::Update(Properties { name, properties, hosts }) => {
                let props = read(&properties)?;
                if props.is_empty() {
                    output.warn(
                        "no property is given, so nothing changes; give NAME=VALUE, such as allow_mult=false",
                    );
                }
                confirm_effects(&hosts, &props, output).await?;
                set(&hosts, "update", TypeChange { name: name.clone(), props }, output).await?;
                Ok(output.report(&Confirmation { name, done: "updated" })?)
            }
            Command::Delete(options) => delete(options, output).await,
            Command::List(hosts) => Ok(output.report(&all(&hosts).await?)?),
            Command::Status(ByName { name, hosts }) => Ok(output.report(&one(&hosts, &name).await?)?),
        }
    })
}

/// Creates and activates a type, or else updates it.
pub(super) async fn make(
    hosts: &AdminHosts,
    name: &str,
    props: Map<String, Value>,
    is_new: bool,
    output: Output,
) -> anyhow::Result<()> {
    confirm_effects(hosts, &props, output).await?;
    set(hosts, if is_new { "create" } else { "update" }, TypeChange { name: name.into(), props }, output)
        .await?;
    if is_new { send(hosts, "activate", &TypeName { name: name.into() }).await } else { Ok(()) }
}

async fn delete(options: DeleteOptions, output: Output) -> anyhow::Result<()> {
    let ByName { name, hosts } = options.target;
    let wait = Wait::begin(options.timeout, "rondel bucket-type list", output);
    send(&hosts, "delete", &TypeName { name: name.clone() }).await?;

    let remaining =
        async || anyhow::Ok(all(&hosts).await?.bucket_types.into_iter().find(|kind| kind.name == name));
    if remaining().await?.is_some() {
        output.note(
            "the type refuses requests now, and goes once its tombstones are collected, which can take a day",
        );
    }

    while let Some(kind) = remaining().await? {
        if kind.active {
            return Err(failure_of(
                Kind::Conflict,
                format!("the bucket type `{name}` was written or activated meanwhile, and stays"),
                "stop its clients, erase its keys, and delete it again",
            ));
        }
        if !options.wait {
            return Ok(output.report(&Confirmation { name, done: "is being deleted" })?);
        }

        wait.check_timeout("the collection of the type's tombstones, which needs all members")?;
        rt::sleep(Duration::from_secs(1)).await;
    }
    Ok(output.report(&Confirmation { name, done: "deleted" })?)
}

/// Announces what an active type with these properties changes in the whole cluster.
async fn confirm_effects(
    hosts: &AdminHosts,
    props: &Map<String, Value>,
    output: Output,
) -> anyhow::Result<()> {
    let is_consistent = props.get("consistent").is_some_and(|value| *value == true || *value == "true");
    if !is_consistent && n_val_above_default(props).is_none() {
        return Ok(());
    }
    // A user may have the permission to change types, but not to view the cluster.
    let Ok(Status { cluster, node, .. }) = get(hosts, "/v1/status").await else { return Ok(()) };

    let mut effects = Vec::new();
    if let Some(n_val) =
        n_val_above_default(props).filter(|n_val| (REPLICAS_DEFAULT..*n_val).contains(&cluster.replicas))
    {
        effects.push(format!(
            "the cluster goes from {} to {n_val} replicas of each partition",
            cluster.replicas
        ));
    }
    if is_consistent && node.registers.is_none() {
        effects.push(
            "with its first consistent type, the cluster begins to confirm restarted voters".to_owned(),
        );
    }
    if effects.is_empty() { Ok(()) } else { irreversible::confirm(&effects.join("; "), output) }
}

/// Returns the `n_val` among these properties, if it can raise a cluster's number of replicas.
pub(super) fn n_val_above_default(props: &Map<String, Value>) -> Option<u64> {
    let n_val = props.get("n_val")?;
    n_val.as_u64().or_else(|| n_val.as_str()?.parse().ok()).filter(|n_val| *n_val > REPLICAS_DEFAULT)
}

/// Sets properties, and warns about each one that the cluster accepts but does not act on.
async fn set(hosts: &AdminHosts, what: &str, change: TypeChange, output: Output) -> anyhow::Result<()> {
    send(hosts, what, &change).await?;
    warn_of_ineffective(&change.props, output);
    Ok(())
}

/// Warns about each property that the cluster accepts but does not act on.
pub(super) fn warn_of_ineffective(props: &Map<String, Value>, output: Output) {
    for name in props.keys().filter(|name| has_no_effect(name)) {
        output.warn(format!(
            "`{name}` has no effect in Rondel; check its spelling against `rondel bucket-type status default`"
        ));
    }
}

/// Whether this is a user's own property, or one of Riak's that is ignored. Only those accept an arbitrary value.
fn has_no_effect(name: &str) -> bool {
    PropsChange::default().set(name, &json!([[0.5]])).is_ok()
}

async fn send(hosts: &AdminHosts, what: &str, body: &impl Serialize) -> anyhow::Result<()> {
    change::<Value>(hosts, &format!("/v1/bucket-types/{what}"), body).await.map(drop)
}

pub(super) async fn all(hosts: &AdminHosts) -> anyhow::Result<BucketTypes> {
    get(hosts, "/v1/bucket-types").await
}

async fn one(hosts: &AdminHosts, name: &str) -> anyhow::Result<BucketType> {
    let all = all(hosts).await?.bucket_types;
    all.into_iter().find(|kind| kind.name == name).ok_or_else(|| {
        let what = format!("there is no bucket type `{name}`");
        failure_of(Kind::NotFound, what, "`rondel bucket-type list` shows all types")
    })
}

/// Parses properties from JSON objects and assignments. Later ones override earlier ones.
pub(super) fn read(words: &[String]) -> anyhow::Result<Map<String, Value>> {
    let mut all = Map::new();
    // Riak scripts pass an empty argument: `riak-admin bucket-type create NAME ""`.
    for word in words.iter().filter(|word| !word.trim().is_empty()) {
        if word.trim_start().starts_with('{') {
            let json: Value = serde_json::from_str(word).map_err(|error| {
                failure(
                    format!("the properties are not valid JSON: {error}"),
                    r#"quote them for the shell: '{"props":{}}'"#,
                )
            })?;
            let is_alone = json.as_object().is_some_and(|outer| outer.len() == 1);
            let props = json.get("props").map_or(Some(&json), |props| is_alone.then_some(props));
            all.extend(props.and_then(Value::as_object).cloned().ok_or_else(|| {
                failure(
                    "`props` must be an object, with no property beside it",
                    r#"put all properties inside it: '{"props":{"n_val":2}}'"#,
                )
            })?);
            continue;
        }
        let Some((name, value)) = word.split_once('=').filter(|(name, _)| !name.trim().is_empty()) else {
            return Err(failure(
                format!("invalid property `{word}`"),
                r#"give NAME=VALUE, such as allow_mult=false, or JSON: '{"props":{"allow_mult":false}}'"#,
            ));
        };
        let value = value.trim();
        all.insert(name.trim().to_owned(), serde_json::from_str(value).unwrap_or_else(|_| value.into()));
    }
    Ok(all)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_type_that_is_as_it_is_wanted_needs_not_be_created() {
        let props = json!({ "datatype": "counter", "n_val": 3, "allow_mult": true });
        let kind = json!({ "name": "c", "active": true, "props": props });
        let mut kind: BucketType = serde_json::from_value(kind).unwrap();
        let is = |kind: &BucketType, name, words: &[&str]| {
            kind.matches(name, given(words).unwrap().as_object().unwrap())
        };
        assert!(is(&kind, "c", &["datatype=counter", "allow_mult=\"true\""]));
        assert!(is(&kind, "c", &[]));
        for (name, word) in [("c", "n_val=2"), ("c", "r=3"), ("c", "nval=3"), ("d", "n_val=3")] {
            assert!(!is(&kind, name, &[word]), "{word}");
        }
        kind.active = false;
        assert!(!is(&kind, "c", &[]));
    }

    fn given(words: &[&str]) -> anyhow::Result<Value> {
        read(&words.iter().map(|word| (*word).to_owned()).collect::<Vec<_>>()).map(Value::Object)
    }

    #[test]
    fn properties_are_json_as_riak_admin_takes_it_or_assignments() {
        let riaks = given(&[r#"{"props":{"allow_mult":"false"}}"#]).unwrap();
        assert_eq!(riaks, json!({ "allow_mult": "false" }));
        let ours = given(&["n_val=2", "r=quorum", "allow_mult=false", "ttl=30d"]).unwrap();
        assert_eq!(ours, json!({ "n_val": 2, "r": "quorum", "allow_mult": false, "ttl": "30d" }));
        assert_eq!((given(&[]).unwrap(), given(&[""]).unwrap()), (json!({}), json!({})));
    }

    #[test]
    fn what_is_neither_is_refused() {
        assert!(given(&["{props:{}}"]).unwrap_err().to_string().contains("not valid JSON"));
        assert!(given(&["allow_mult"]).unwrap_err().to_string().contains("invalid property `allow_mult`"));
    }

    #[test]
    fn properties_that_would_be_dropped_are_refused() {
        for word in [r#"{"props":"n_val=2"}"#, r#"{"props":{"r":1},"n_val":2}"#, "=2"] {
            assert!(given(&[word]).is_err(), "{word}");
        }
    }

    #[test]
    fn only_unknown_and_ignored_properties_have_no_effect() {
        assert!(["tll", "expiry", "backend"].into_iter().all(has_no_effect));
        let known = rondel_kv::Props::default().to_json();
        for name in known.keys().map(String::as_str).chain(["datatype", "hll_precision", "repl"]) {
            assert!(!has_no_effect(name), "{name}");
        }
    }
}
