//! The removal of a user: it leaves nothing to a later user of the same name, and reports what it affects.

use super::{CHANGES_AT_ONCE, Inventory, WARNING_TIMEOUT, WARNINGS_MAX};
use crate::serve::{
    cluster::{ErrorResponse, running},
    security::Node,
};
use futures_util::future::try_join_all;
use rondel_access::{AccessError, Limited};
use rondel_dynamodb::TableStore;
use rondel_s3::{Bucket, Store};
use rondel_server::delegation::WorkOwner;
use serde_json::Value;

/// Removes a user, and returns a warning for each thing that the removal affects.
pub(in crate::serve) async fn remove_user(node: &Node, name: &str) -> Result<Vec<String>, ErrorResponse> {
    let access = node.access()?;
    let user = WorkOwner::named(access, name).ok_or_else(|| AccessError::Unknown("user", name.to_owned()))?;
    let has_quota = access.quotas().contains_key(&Limited::User(name.to_owned()));
    let mut warnings = Vec::new();

    // The pin goes first, so that no crash can leave the targets to the next user of this name.
    let targets =
        node.node.services().map(|node| node.targets.sections_listing(name)).unwrap_or_default().join(", ");
    if !targets.is_empty() && access.listed_name_means(name, user.id) {
        // A full cluster state must not prevent a removal.
        warnings.push(match access.pin_listed_name(name).await {
            Ok(()) => format!("the `users` of {targets} list {name}; a later user of that name does not inherit this"),
            Err(error) => format!("remove {name} from the `users` of {targets}, or a later user of that name inherits them: {error}"),
        });
    }
    access.remove(name, false).await?;

    if has_quota {
        warnings.push(format!("the quota of {name} is removed too"));
    }
    let mut owned = Vec::new();
    let mut naming = Vec::new();
    if let Some(store) = node.node.s3() {
        let review = review_buckets(store, &user, &mut owned, &mut naming);
        if !matches!(running(&node.node)?.env().timeout(WARNING_TIMEOUT, review).await, Ok(Ok(()))) {
            warnings.push(format!(
                "not all S3 buckets could be searched for {name}, as their owner or in their policy"
            ));
        }
    }
    if !owned.is_empty() {
        warnings.push(format!("these buckets keep their data and their policies, and have no owner until `rondel s3 set-owner`: {}", list(&owned)));
    }
    if !naming.is_empty() {
        warnings.push(format!("remove {name} from the policies of these buckets, or storing one again admits a later user of that name: {}", list(&naming)));
    }

    if let Some(store) = node.node.tables() {
        warnings.extend(review_tables(store, &user).await);
    }

    // S3 rules without an owner have run for the owner of their bucket.
    let inventory = Inventory::take(&node.node).await;
    warnings.extend(inventory.warnings(|work| match &work.owner {
        Some(owner) => *owner == user,
        None => owned.contains(&work.on.to_string()),
    }));
    Ok(warnings)
}

/// Returns the warning for a new user whose name the configuration lists for an earlier one.
pub(in crate::serve) fn name_reuse_warning(node: &Node, name: &str) -> Option<String> {
    let access = node.access().ok()?;
    let targets = node.node.services()?.targets.sections_listing(name).join(", ");

    let is_reused = !targets.is_empty() && !access.listed_name_means(name, access.user_id(name)?);
    is_reused.then(|| {
        format!("the `users` of {targets} mean an earlier user named {name}; `rondel security confirm-targets {name}` admits this one")
    })
}

fn list(buckets: &[String]) -> String {
    let more = if buckets.len() > WARNINGS_MAX { ", …" } else { "" };
    buckets[..buckets.len().min(WARNINGS_MAX)].join(", ") + more
}

/// Returns the warning about a removed user's tables.
async fn review_tables(store: &TableStore, user: &WorkOwner) -> Option<String> {
    let listed = store.cluster().env().timeout(WARNING_TIMEOUT, store.list_tables(None, usize::MAX)).await;
    let Ok(Ok(tables)) = listed else {
        return Some(format!("the tables of {} could not be listed", user.name));
    };

    let owned = tables.iter().filter(|table| table.definition.owner.id == user.id);
    let owned = Vec::from_iter(owned.map(|table| format!("dynamodb/{}", table.name())));
    (!owned.is_empty()).then(|| {
        format!(
            "these tables keep their data, and have no owner until `rondel dynamodb set-owner`: {}",
            list(&owned)
        )
    })
}

/// Adds the buckets of a user to `owned`, and those whose policies name the user to `naming`.
async fn review_buckets(
    store: &Store,
    user: &WorkOwner,
    owned: &mut Vec<String>,
    naming: &mut Vec<String>,
) -> Result<(), rondel_s3::Error> {
    let buckets = store.list_buckets(None).await?;
    owned.extend(
        buckets
            .iter()
            .filter(|bucket| bucket.owner.id == user.id)
            .map(|bucket| format!("s3/{}", bucket.name)),
    );

    for batch in buckets.chunks(CHANGES_AT_ONCE) {
        let bound =
            try_join_all(batch.iter().map(|bucket| bind_policy_name(store, &bucket.name, user))).await?;
        naming.extend(
            batch
                .iter()
                .zip(bound)
                .filter(|(_, is_named)| *is_named)
                .map(|(bucket, _)| format!("s3/{}", bucket.name)),
        );
    }
    Ok(())
}

/// Returns whether a policy names the user, and binds that name to its id.
/// The first release with S3 stored policies without ids, and a name without an id matches any user.
async fn bind_policy_name(store: &Store, bucket: &str, user: &WorkOwner) -> Result<bool, rondel_s3::Error> {
    let binding = format!("policy-user/{}", user.name);
    let principal = Value::from(format!("arn:aws:iam:::user/{}", user.name)).to_string();
    let bucket = match store.bucket(bucket).await {
        Err(rondel_s3::Error::NoSuchBucket) => return Ok(false),
        bucket => bucket?,
    };

    // Clients escape names in different ways, so the policy is encoded again.
    let policy = bucket.documents.get("policy").and_then(|text| text.parse::<Value>().ok());
    let is_named = policy.is_some_and(|policy| policy.to_string().contains(&principal));
    if !is_named || bucket.documents.contains_key(&binding) {
        return Ok(is_named);
    }
    let bind = |bucket: &mut Bucket| {
        bucket.documents.entry(binding.clone()).or_insert_with(|| user.id.to_string());
    };
    store.update_bucket(&bucket, bind).await?;
    Ok(true)
}
