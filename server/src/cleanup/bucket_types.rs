//! The deletion of empty bucket types. A type is closed first, and removed once no write can be in flight and its
//! tombstones are collected.

use super::is_responsible;
use crate::{feeds::BucketFeed, services::ServiceRegistry};
use bytes::Bytes;
use futures_util::TryStreamExt as _;
use rondel_access::{Access, AccessError};
use rondel_buckets::{DEFAULT_TYPE, SERVICE, escaped, type_prefix};
use rondel_core::{
    consensus::PropertySet,
    node::{GarbageSearchError, MemberState},
};
use rondel_kv::{ListError, ListOptions, PropsError};
use std::time::{Duration, Instant};

/// The time in which a member that is up learns of the closing, at the latest by gossip.
const SPREAD_MAX: Duration = Duration::from_secs(10);

/// How often a closed type is searched for tombstones in each grace period.
const SEARCHES: u32 = 48;

/// Why a bucket type is not deleted.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum DeleteTypeError {
    /// It is the default type.
    #[error("the default bucket type can't be deleted")]
    Default,
    /// This bucket of the type has keys.
    #[error("the bucket type is not empty: its bucket `{}` has keys", String::from_utf8_lossy(.0).escape_debug())]
    NotEmpty(Bytes),
    /// This feed covers a bucket of the type.
    #[error("the feed `{0}` covers a bucket of the type")]
    HasFeed(String),
    /// A link would create the type again.
    #[error("a linked cluster has the bucket type, and the link would create it again")]
    Linked,
    /// A member that is cut off may still accept writes.
    #[error("a bucket type is deleted only while all members are up")]
    MemberDown,
    /// The type's buckets can't be listed.
    #[error("cannot tell whether the bucket type is empty: {0}")]
    List(#[from] ListError),
    /// The type's tombstones can't be searched for.
    #[error(transparent)]
    Garbage(#[from] GarbageSearchError),
    /// The type is unknown, or the change has failed.
    #[error(transparent)]
    Props(#[from] PropsError),
    /// The type's grants or quotas can't be removed.
    #[error(transparent)]
    Access(#[from] AccessError),
}

/// Begins to delete an empty bucket type, with its buckets' properties, its grants and its quotas.
///
/// It is activated again if a write was in flight. Otherwise it is gone soon after the longest request deadline, or after
/// the collection of its last tombstone.
///
/// # Errors
/// [`DeleteTypeError`]; the type stays as it is.
pub async fn delete_type(registry: &ServiceRegistry, kind: &[u8]) -> Result<(), DeleteTypeError> {
    let buckets = registry.kv().buckets();
    if kind == DEFAULT_TYPE {
        return Err(DeleteTypeError::Default);
    }
    if buckets.type_props(kind).is_ok() {
        check_members(registry)?;
        check_unused(registry, kind).await?;

        // A value that has lost to a delete is not listed, and keeps its row from being collected.
        registry.kv().drop_losers_of_type(kind).await?;
    }

    let set_name = format!("{SERVICE}/type/{}", escaped(kind));
    if registry
        .cluster()
        .operator()
        .sets_of_linked_clusters()
        .await
        .is_ok_and(|names| names.contains(&set_name))
    {
        return Err(DeleteTypeError::Linked);
    }
    Ok(buckets.close_type(kind).await?)
}

/// The closed types, each with the time of its next check. All members must stay up until the first one.
#[derive(Default)]
pub(super) struct TypeDeletions(Vec<(PropertySet, Instant)>);

impl TypeDeletions {
    pub(super) async fn advance(
        &mut self,
        registry: &ServiceRegistry,
        access: &Access,
    ) -> Result<(), DeleteTypeError> {
        let cluster = registry.cluster();
        let closed = registry.kv().buckets().closed_types();
        let earlier = std::mem::take(&mut self.0);
        if closed.is_empty() || !is_responsible(cluster) {
            return Ok(());
        }
        check_members(registry)?;

        let now = cluster.env().now();
        let first_check = now + cluster.deadline_max() + SPREAD_MAX;
        let check_at = |set: &PropertySet| {
            earlier.iter().find(|(known, _)| known == set).map_or(first_check, |(_, at)| *at)
        };
        self.0 = closed.iter().map(|(_, set)| (set.clone(), check_at(set))).collect();

        for ((kind, set), (_, check_at)) in closed.iter().zip(&mut self.0) {
            if now >= *check_at {
                finish(registry, access, kind, set).await?;
                *check_at = now + cluster.reap_after() / SEARCHES;
            }
        }
        Ok(())
    }
}

async fn finish(
    registry: &ServiceRegistry,
    access: &Access,
    kind: &[u8],
    closed: &PropertySet,
) -> Result<(), DeleteTypeError> {
    let buckets = registry.kv().buckets();
    match check_unused(registry, kind).await {
        Err(error @ (DeleteTypeError::NotEmpty(_) | DeleteTypeError::HasFeed(_))) => {
            tracing::warn!(bucket_type = %kind.escape_ascii(), %error, "a bucket type is not deleted, and is active again");
            return Ok(buckets.activate_type(kind).await?);
        }
        checked => checked?,
    }

    // A link, a backup or a later type of this name would misread tombstones that have outlived their type.
    let services: Vec<_> = registry.all().map(|service| service.name()).collect();
    if registry.cluster().operator().has_garbage(&services, &buckets.place(&type_prefix(kind))).await? {
        return Ok(());
    }

    // A write that was in flight has lost to a delete. A later type of this name might show it.
    if registry.kv().stores_older_siblings(kind).await? {
        tracing::warn!(bucket_type = %kind.escape_ascii(), "a bucket type was still written to, and is active again");
        return Ok(buckets.activate_type(kind).await?);
    }

    // The grants go first, so that no crash can leave them to the next type of this name.
    access.forget_bucket_type(kind).await?;
    Ok(buckets.remove_closed_type(kind, closed).await.map_err(PropsError::from)?)
}

fn check_members(registry: &ServiceRegistry) -> Result<(), DeleteTypeError> {
    let is_any_down =
        registry.cluster().status().members.iter().any(|member| member.state == MemberState::Down);
    if is_any_down { Err(DeleteTypeError::MemberDown) } else { Ok(()) }
}

async fn check_unused(registry: &ServiceRegistry, kind: &[u8]) -> Result<(), DeleteTypeError> {
    if let Some(found) =
        BucketFeed::list(registry.cluster()).iter().find(|feed| feed.spec.bucket.kind() == kind)
    {
        return Err(DeleteTypeError::HasFeed(found.feed.name().to_owned()));
    }

    let mut listing = registry.list_buckets(kind, ListOptions::default());
    while let Some(mut names) = listing.try_next().await? {
        if let Some(name) = names.pop() {
            return Err(DeleteTypeError::NotEmpty(name));
        }
    }
    Ok(())
}
