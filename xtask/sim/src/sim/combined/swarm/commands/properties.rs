//! Changes of the properties of a bucket or bucket type that clients are using.

use crate::sim::combined::{
    admin::AdminReply,
    site::{CheckResult, Site, eventually, failed, within},
    swarm::{
        DataKind, Knob,
        actions::Cost,
        operator::Operator,
        oracles::{Oracle, is_idle},
        plan::Step,
    },
    workloads::{Failure, KEYS, Profile},
};
use rondel_kv::{Bucket, PropsChange, PropsError};
use serde_json::{Map, Value, json};
use std::{collections::BTreeMap, time::Duration};

/// The properties that a type keeps from its creation, each with its value if it is not shown.
const FIXED: [(&str, &str); 4] =
    [("consistent", ""), ("write_once", ""), ("datatype", ""), ("placement", "key")];
/// How long the operator waits for a node's answer.
const CHANGE_MAX: Duration = Duration::from_secs(60);

/// Gives a property one of `values`, and later the value that it had before the first command.
pub(crate) async fn change(operator: &Operator<'_>, step: &Step, values: &[&str]) -> CheckResult<bool> {
    let mut rng = step.rng();
    let workload = operator.workload_for(step, &mut rng)?;
    let profile = workload.profile();
    let name = step.action.name;
    let value: Value =
        serde_json::from_str(values[rng.index(values.len())]).map_err(failed("parsing a value"))?;
    let initial = operator.initial_props[profile.name].get(name).cloned();

    if let Some((_, hidden)) = FIXED.iter().find(|(fixed, _)| *fixed == name) {
        let is_change = value != initial.unwrap_or_else(|| json!(hidden));
        if operator.set_property(profile, name, &value).await? && is_change {
            return Err(format!("`{}` gets the value {value}, although the property is fixed", profile.name));
        }
        operator.judged(Oracle::Property);
        return Ok(true);
    }

    if step.action.cost == Cost::Siblings {
        // Each node drops siblings from the moment that it hears of the change.
        (0..KEYS).for_each(|key| operator.site.record(workload, key, |record| record.is_suspended = true));
    }
    let is_set = operator.set_property(profile, name, &value).await?;
    operator.check_copy_is_reported(profile).await?;
    operator.control.sleep(step.lasts).await;

    // With the default deadline, the clients would work for minutes until the surplus replicas are removed.
    let has_short_waits = operator.plan.knobs.seconds(Knob::DeadlineS) < CHANGE_MAX;
    if step.action.cost == Cost::Replicas && has_short_waits && rng.chance(0.4) {
        operator.until_replicas_follow(profile).await?;
    }

    let initial = initial.unwrap_or_else(|| if name == "repl" { json!(true) } else { json!(14) });
    let is_reset = operator.set_property(profile, name, &initial).await?;
    if is_set && !is_reset {
        return Err(format!("`{}` does not get the value {initial} back", profile.name));
    }
    operator.check_copy_is_reported(profile).await?;

    if step.action.cost == Cost::Replicas {
        operator.until_replicas_follow(profile).await?;
    }
    Ok(is_set)
}

/// Returns the properties of each workload's bucket.
pub(crate) async fn of_workloads(site: &Site) -> CheckResult<BTreeMap<&'static str, Map<String, Value>>> {
    let node = site.first_serving().await?;
    let profiles = site.run.workloads.iter().map(|workload| workload.profile());
    let props = profiles.filter(|it| DataKind::OBJECTS_AND_CRDTS.contains(&it.data)).map(|profile| {
        let props = node.kv.buckets().props(&bucket_of(profile)?).map_err(failed("reading properties"))?;
        Ok((profile.name, props.to_json()))
    });
    props.collect()
}

impl Operator<'_> {
    /// Returns whether some node knows that keys of a bucket may lack replicas, and whether they may have too many.
    fn replica_changes(&self, profile: Profile) -> [bool; 2] {
        let Some(bucket) = profile.bucket() else { return [false; 2] };
        let is_meant =
            |kind: &[u8], own: Option<&Bucket>| own.map_or(kind == bucket.kind(), |own| *own == bucket);

        let nodes =
            Vec::from_iter(self.site.cluster.nodes().into_iter().filter_map(|node| self.site.running(node)));
        let mut props = nodes.iter().filter_map(|node| node.kv.buckets().props_to_read(&bucket).ok());
        let mut surplus = nodes.iter().flat_map(|node| node.kv.surplus_copies());
        [
            props.any(|(props, least_n_val)| props.is_moving() || least_n_val < props.n_val),
            surplus.any(|it| is_meant(&it.kind, it.bucket.as_ref())),
        ]
    }

    async fn until_replicas_follow(&self, profile: Profile) -> CheckResult {
        eventually(self.control, async || match self.replica_changes(profile) {
            [false, false] => Ok(()),
            _ => Err(format!("the replicas of `{}` do not follow its n_val", profile.name)),
        })
        .await
    }

    /// Checks that `rondel transfers` does not call the cluster idle while keys wait for replicas.
    async fn check_copy_is_reported(&self, profile: Profile) -> CheckResult {
        // A node that is cut off can't know of a change, or of its end.
        let bucket = bucket_of(profile)?;
        let is_short = || {
            let mut nodes = self.site.cluster.nodes().into_iter().map(|node| self.site.running(node));
            nodes.all(|node| {
                node.is_some_and(|node| node.kv.buckets().props(&bucket).is_ok_and(|it| it.is_moving()))
            })
        };
        if is_short() && self.get("/v1/transfers").await.is_ok_and(|it| is_idle(&it)) && is_short() {
            return Err(format!("nothing moves, although keys may lack replicas in `{}`", profile.name));
        }
        Ok(())
    }

    /// Sets a property of a workload's own type, or else of its bucket. Returns whether the cluster has accepted that.
    async fn set_property(&self, profile: Profile, name: &str, value: &Value) -> CheckResult<bool> {
        let props = json!({ name: value });
        if profile.data == DataKind::Typed {
            let body = json!({ "name": profile.bucket_type, "props": props });
            return self.is_accepted("/v1/bucket-types/update", body).await;
        }
        eventually(self.control, async || match self.set_bucket_props(profile, &props).await? {
            AdminReply::Unknown(why) => Err(format!("a change of properties keeps failing: {why}")),
            reply => Ok(reply.done().is_some()),
        })
        .await
    }

    /// Does what the client listeners do, since no admin route changes a bucket.
    async fn set_bucket_props(&self, profile: Profile, props: &Value) -> CheckResult<AdminReply> {
        let node = self.site.any_serving(&mut self.rng()).ok_or("no node serves")?;
        let change = PropsChange::from_json(props).map_err(|invalid| format!("{invalid:?}"))?;
        let bucket = bucket_of(profile)?;
        let kv = node.kv.clone();

        let request =
            node.call(async move { Ok::<_, Failure>(kv.buckets().set_bucket_props(&bucket, &change).await) });
        let reply = match within(self.control, CHANGE_MAX, request).await {
            Some(Ok(Ok(()))) => AdminReply::Done(Value::Null),
            Some(Ok(Err(PropsError::Change(rondel_core::node::ChangeError::Undecided(why))))) => {
                AdminReply::Unknown(why)
            }
            Some(Ok(Err(error))) => AdminReply::Refused(error.to_string()),
            lost => AdminReply::Unknown(format!("{lost:?}")),
        };
        self.control.note(&format!("the operator sets {props} in `{}`: {reply:?}", profile.name));
        Ok(reply)
    }
}

fn bucket_of(profile: Profile) -> CheckResult<Bucket> {
    profile.bucket().ok_or_else(|| format!("`{}` has no bucket", profile.name))
}
