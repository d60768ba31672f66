//! Restores the bucket types, bucket properties and users that the cluster lacks. Existing settings are never overwritten,
//! and those that differ from the backup are reported.

use super::{Restore, RestoreError, RestoreOptions, RestoreReport, credentials};
use crate::{ClusterError, cluster::SETTINGS_PATH};
use bytes::Bytes;
use rondel_admin::api::backup::Adopted;
use rondel_server::backup::{Setting, Settings, TableRecord};
use serde_json::Value;
use std::collections::BTreeMap;

/// The number of settings in one request.
const BATCH_SETTINGS: usize = 50;
/// Fields that differ between clusters although the setting means the same: the id and age of a user or group, and the progress
/// of an `n_val` change.
const LOCAL_FIELDS: [&str; 7] =
    ["id", "created_s", "least_n_val", "most_n_val", "is_copied", "are_rows_raised", "n_val_move"];

impl Restore<'_> {
    /// Sends the selected settings that the cluster lacks. Returns those that it has added, or would add in a dry run.
    pub(super) async fn restore_settings(
        &self,
        tables: &[TableRecord],
        report: &mut RestoreReport,
    ) -> Result<Vec<Setting>, RestoreError> {
        let review = self.review_credentials();
        let (mut missing, differing) = match &self.options.into {
            Some(bucket) => self.plan_copy(bucket, report),
            None => plan(self.options, &review.sets, &self.current.sets),
        };
        self.review_hooks(&mut missing, report);
        self.review_namesakes(&mut missing, tables, report).await?;
        self.report_keys_of_namesakes(&review.sets, report);
        report.differing_settings = [differing, review.superseded].concat();
        report.revoked = review.revoked.iter().map(full_name).collect();
        report.warnings.extend(missing.iter().map(full_name).filter(|name| review.updated.contains(name)).map(|name| {
            format!("{name} has changed since this backup, and is taken from a later one; --revive-users prevents that")
        }));

        let (feeds, missing): (Vec<_>, Vec<_>) = missing.into_iter().partition(Setting::is_feed);
        if self.options.dry_run {
            report.settings = missing.iter().chain(&feeds).map(full_name).collect();
            report.warnings.extend(
                feeds.iter().map(|feed| format!("the feed {} would be restored as expired", feed.name)),
            );
            return Ok(missing);
        }

        if let Some(receipt) = credentials::opening_receipt(&missing, &self.current.sets) {
            self.adopt(vec![receipt]).await?;
        }
        for batch in missing.chunks(BATCH_SETTINGS) {
            report.settings.extend(self.adopt(batch.to_vec()).await?);
        }
        self.record_hooks(&missing, report).await;
        for feed in feeds {
            self.restore_feed(feed, report).await;
        }

        if self.options.includes_users() && !self.is_in_place {
            for receipt in
                credentials::receipts(self.sets, &self.current.sets, missing.iter().chain(&review.revoked))
            {
                // A cluster state that is full must not keep the data from being restored.
                if let Err(error) = self.adopt(vec![receipt]).await {
                    report.warnings.push(format!("the restored users can't be recorded ({error}): repeat this restore only with --no-users"));
                }
            }
        }
        Ok(missing)
    }

    /// As [`plan`], with the selected bucket's properties under the name of its copy.
    fn plan_copy(&self, bucket: &Bytes, report: &mut RestoreReport) -> (Vec<Setting>, Vec<String>) {
        let renamed = |set: &Setting| match set.bucket() {
            None => Some(set.clone()),
            Some(_) if self.options.includes_setting(set) => set.of_copy(bucket),
            Some(_) => None,
        };
        let sets: Vec<Setting> = self.sets.iter().filter_map(renamed).collect();

        report.warnings.push(
            "the grants, hooks, feeds and search index of the whole bucket type apply to the copy too".into(),
        );
        plan(
            &RestoreOptions { bucket: Some(bucket.clone()), ..self.options.clone() },
            &sets,
            &self.current.sets,
        )
    }

    fn report_keys_of_namesakes(&self, sets: &[Setting], report: &mut RestoreReport) {
        let existing = self.current.sets.iter().map(|set| (full_name(set), set)).collect();
        for key in
            sets.iter().filter(|set| self.options.includes_setting(set) && is_key_of_namesake(set, &existing))
        {
            report.held_back.push(format!(
                "{}, because another user has the name {} here; `rondel security add-key` gives that user a key",
                full_name(key),
                json(key)["user"]
            ));
        }
    }

    /// Restores a feed as expired. A failure is only a warning, so that the data is restored anyway.
    async fn restore_feed(&self, feed: Setting, report: &mut RestoreReport) {
        let name = feed.name.clone();
        let outcome = match self.adopt(vec![feed]).await {
            Ok(new) if new.is_empty() => {
                "is not restored: it exists by now, or the node's release has no feeds".into()
            }
            Ok(new) => {
                report.settings.extend(new);
                format!("is restored as expired: run `rondel feed delete {name}`, and create it again")
            }
            Err(error) => format!("is not restored: {error}"),
        };
        report.warnings.push(format!("the feed {name} {outcome}"));
    }

    /// Sends settings, and returns the names of those that the cluster lacked.
    pub(super) async fn adopt(&self, sets: Vec<Setting>) -> Result<Vec<String>, ClusterError> {
        let settings = Settings { sets, ..self.current.clone() };
        Ok(self.cluster.post::<Adopted>(SETTINGS_PATH, &settings).await?.new)
    }
}

/// Returns the selected settings, after the search schemas and indexes that they need and that are not selected.
fn with_dependencies<'a>(
    options: &RestoreOptions,
    backup: &'a [Setting],
    existing: &BTreeMap<String, &Setting>,
) -> Vec<&'a Setting> {
    // A setting that the cluster has stays, so its own references count.
    let dependency = |set: &Setting| match existing.get(&full_name(set)) {
        Some(existing) => existing.search_dependency(backup),
        None => set.search_dependency(backup).filter(|_| !exceeds_selection(options, set)),
    };
    let selected: Vec<&Setting> = backup.iter().filter(|set| options.includes_setting(set)).collect();

    let mut needed = Vec::new();
    for index in selected.iter().filter_map(|set| dependency(set)) {
        for set in dependency(index).into_iter().chain([index]) {
            if !options.includes_setting(set) && !needed.contains(&set) {
                needed.push(set);
            }
        }
    }
    [needed, selected].concat()
}

/// The default type always exists, so its properties would change buckets that are not selected.
fn exceeds_selection(options: &RestoreOptions, set: &Setting) -> bool {
    options.bucket.is_some() && set.name == "type/default"
}

/// Returns the settings to add to the cluster, and the names of those that stay different from the backup.
fn plan(options: &RestoreOptions, backup: &[Setting], cluster: &[Setting]) -> (Vec<Setting>, Vec<String>) {
    let existing: BTreeMap<String, &Setting> = cluster.iter().map(|set| (full_name(set), set)).collect();
    let group_ids = [backup, cluster].map(group_ids);
    let (mut missing, mut differing) = (Vec::new(), Vec::new());
    for set in with_dependencies(options, backup, &existing) {
        let (name, set) = (full_name(set), with_local_groups(set, &group_ids));
        match existing.get(&name) {
            Some(existing) if meaning(existing) == meaning(&set) => {}
            None if !exceeds_selection(options, &set) && !is_key_of_namesake(&set, &existing) => {
                missing.push(set)
            }
            _ => differing.push(name),
        }
    }
    (missing, differing)
}

/// Whether a setting is an access key whose user's name belongs to another user in the cluster. The key would not work.
fn is_key_of_namesake(set: &Setting, existing: &BTreeMap<String, &Setting>) -> bool {
    if !set.is_of_users() || !set.name.starts_with("key/") {
        return false;
    }
    let key = json(set);
    let user = key["user"].as_str().and_then(|user| existing.get(&format!("{}/role/{user}", set.service)));
    user.is_some_and(|user| json(user)["id"] != key["user_id"])
}

/// The id of each group, by name.
fn group_ids(sets: &[Setting]) -> BTreeMap<&str, Value> {
    let roles = sets.iter().filter(|set| set.is_of_users());
    let roles = roles.filter_map(|set| Some((set.name.strip_prefix("role/")?, json(set))));
    roles
        .filter(|(_, role)| role["is_group"] == true)
        .map(|(name, role)| (name, role["id"].clone()))
        .collect()
}

/// A user or group refers to its groups by name and id. Where the cluster already has a group of that name, the membership
/// must name that group's id. A membership in a group that had been deleted before the backup stays void.
fn with_local_groups(set: &Setting, [backup, cluster]: &[BTreeMap<&str, Value>; 2]) -> Setting {
    let mut role = json(set);
    let Some(groups) = role.get_mut("groups").and_then(Value::as_object_mut).filter(|_| set.is_of_users())
    else {
        return set.clone();
    };
    for (name, id) in groups {
        if let Some(local) = cluster.get(name.as_str()).filter(|_| backup.get(name.as_str()) == Some(id)) {
            *id = local.clone();
        }
    }
    Setting { properties: role.to_string(), ..set.clone() }
}

/// A setting without its [`LOCAL_FIELDS`].
fn meaning(set: &Setting) -> Value {
    let mut value = json(set);
    if let Some(fields) = value.as_object_mut() {
        fields.retain(|name, _| !LOCAL_FIELDS.contains(&name.as_str()));
    }
    value
}

/// A setting's content. One that is not JSON becomes a string.
pub(super) fn json(set: &Setting) -> Value {
    serde_json::from_str(&set.properties).unwrap_or_else(|_| set.properties.clone().into())
}

pub(super) fn full_name(set: &Setting) -> String {
    format!("{}/{}", set.service, set.name)
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn set(full_name: &str, properties: Value) -> Setting {
        let (service, name) = full_name.split_once('/').unwrap();
        Setting { service: service.into(), name: name.into(), n_val: 3, properties: properties.to_string() }
    }

    fn added_and_differing(
        options: &RestoreOptions,
        backup: &[Setting],
        cluster: &[Setting],
    ) -> [Vec<String>; 2] {
        let (missing, differing) = plan(options, backup, cluster);
        [missing.iter().map(full_name).collect(), differing]
    }

    #[test]
    fn restoring_a_bucket_or_key_changes_no_other_bucket() {
        let names =
            ["bucket/default/carts", "bucket/default/other", "type/default", "bucket/t/carts", "type/t"];
        let backup = names.map(|name| set(&format!("kv/{name}"), json!({ "props": { "ttl": 3 } })));
        let mut options = RestoreOptions { bucket: Some("carts".into()), ..RestoreOptions::default() };
        assert_eq!(
            added_and_differing(&options, &backup, &[]),
            [["kv/bucket/default/carts"], ["kv/type/default"]]
        );
        options.bucket_type = Some("t".into());
        assert_eq!(added_and_differing(&options, &backup, &[])[0], ["kv/bucket/t/carts", "kv/type/t"]);
        options.key = Some("ann".into());
        assert_eq!(added_and_differing(&options, &backup, &[])[0], ["kv/type/t"]);
    }

    #[test]
    fn a_selected_type_brings_its_search_index_and_schema_and_no_others() {
        let backup = [
            set("kv/type/t", json!({ "props": { "search_index": "people" } })),
            set("search/index/other", json!({ "schema": "_auto" })),
            set("search/index/people", json!({ "schema": "names" })),
            set("search/schema/names", json!({})),
        ];
        let options = RestoreOptions { bucket_type: Some("t".into()), ..RestoreOptions::default() };
        assert_eq!(
            added_and_differing(&options, &backup, &[])[0],
            ["search/schema/names", "search/index/people", "kv/type/t"]
        );

        let detached = [set("kv/type/t", json!({ "props": {} }))];
        assert_eq!(added_and_differing(&options, &backup, &detached)[0], [""; 0]);
    }

    #[test]
    fn a_setting_is_reported_only_if_its_meaning_differs() {
        let bucket = |name: &str, ttl: u8, least: u8| {
            set(
                &format!("kv/bucket/default/{name}"),
                json!({ "least_n_val": least, "props": { "ttl": ttl } }),
            )
        };
        let (backup, cluster) =
            ([bucket("same", 3, 1), bucket("other", 3, 3)], [bucket("same", 3, 3), bucket("other", 4, 3)]);
        let [added, differing] = added_and_differing(&RestoreOptions::default(), &backup, &cluster);
        assert_eq!((added.len(), differing), (0, vec!["kv/bucket/default/other".to_owned()]));
    }

    #[test]
    fn a_restored_user_joins_the_cluster_s_group_of_that_name_unless_the_membership_was_void() {
        let group =
            |name: &str, id: u64| set(&format!("access/role/{name}"), json!({ "id": id, "is_group": true }));
        let ann = set("access/role/ann", json!({ "id": 9, "groups": { "web": 1, "admins": 7, "new": 3 } }));
        let backup = [ann, group("web", 1), group("admins", 2), group("new", 3)];
        let (missing, differing) =
            plan(&RestoreOptions::default(), &backup, &[group("web", u64::MAX), group("admins", 12)]);
        assert_eq!(json(&missing[0])["groups"], json!({ "web": u64::MAX, "admins": 7, "new": 3 }));
        assert_eq!(differing, [""; 0]);
    }
}
