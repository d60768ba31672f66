//! Cross-cluster replication of buckets.
//!
//! A replicated key gets as many replicas as its bucket has in this cluster. Missing bucket types and bucket properties
//! are created, and so are search indexes and schemas; each cluster indexes its own rows. Strongly consistent types stay in
//! their cluster, with their buckets and keys: two clusters can't agree on one register, and an earlier release would take
//! such a type for an ordinary one. The keys of a type cross a link only if it has the same placement in both clusters,
//! since clusters compare rows by position.

mod provenance;

use crate::{delegation::check_hooks, services::ServiceRegistry};
use futures_util::future::BoxFuture;
use provenance::Provenance;
use rondel_access::Access;
use rondel_buckets::{
    DEFAULT_TYPE, Props, Repl, SERVICE, data_type_of, escaped, is_active, is_consistent, is_default_type,
    marks_removal, parts, placement_of_set, placement_word, type_of_set, unescaped, without_hook_owners,
};
use rondel_core::{
    Cluster,
    consensus::PropertySet,
    node::{Carries, ChangeError, Travels},
    vnode::{BoxError, Vnode as _},
};
use rondel_dt::DtVnode;
use rondel_kv::{Client, KvVnode};
use rondel_search::{Attachment, Definitions};
use std::sync::Arc;

/// Tells cross-cluster replication which services and buckets it carries.
pub struct CarriesBuckets {
    client: Client,
    /// The names of the replicated services.
    services: Vec<&'static str>,
    /// Without it, links are made without a check of restored data.
    registry: Option<ServiceRegistry>,
    /// Without them, links carry no search indexes.
    definitions: Option<Definitions>,
    /// Without it, no hook counts as paused.
    access: Option<Access>,
}

impl CarriesBuckets {
    /// Replicates objects and CRDTs. [`CarriesBuckets::from_registry`] replicates further services and search
    /// indexes, and refuses links that are unsafe after a restore.
    #[must_use]
    pub fn new(client: Client) -> Self {
        Self {
            client,
            services: vec![KvVnode::NAME, DtVnode::NAME],
            registry: None,
            definitions: None,
            access: None,
        }
    }

    /// Carries the rows of the registered services that
    /// [replicate across clusters](crate::services::BucketService::replicates_across_clusters).
    #[must_use]
    pub fn from_registry(registry: &ServiceRegistry) -> Self {
        let replicated = registry.all().filter(|service| service.replicates_across_clusters());
        let services = replicated.map(|service| service.name()).collect();
        let definitions = Some(Definitions::new(registry.cluster()));
        Self {
            client: registry.kv().clone(),
            services,
            registry: Some(registry.clone()),
            definitions,
            access: None,
        }
    }

    /// Keeps the hooks that are paused in this cluster from running in a cluster that copies them.
    #[must_use]
    pub fn with_access(self, access: Access) -> Self {
        Self { access: Some(access), ..self }
    }

    /// Whether a property set of search defines an index that covers keys of a part. A link copies the properties of buckets
    /// first, so the receiving cluster can tell as well.
    fn is_searched_with(&self, part: &str, set_name: &str) -> bool {
        let (Some(definitions), Some((kind, bucket))) = (&self.definitions, of_part_name(part)) else {
            return false;
        };
        let overlaps = |attached: &Attachment| {
            attached.bucket_type == kind
                && match (&bucket, &attached.bucket) {
                    (None, _) => true,
                    (Some(bucket), Some(name)) => name == bucket,
                    (Some(bucket), None) => !attached.except.iter().any(|name| name == bucket),
                }
        };
        let indexes = definitions.indexes_of_set(set_name);
        indexes.iter().any(|index| definitions.attachments(index).iter().any(overlaps))
    }

    /// Whether the name of a bucket type stands for S3 buckets or tables here. A link must not create such a type.
    fn is_reserved(&self, kind: &[u8]) -> bool {
        self.registry.as_ref().is_some_and(|registry| registry.is_reserved_type(kind))
    }

    fn props(&self, key: &[u8]) -> Option<Arc<Props>> {
        self.client.buckets().props_of_row(key)
    }
}

/// Returns the name by which a link is restricted to a bucket type, or to one of its buckets.
#[must_use]
pub fn part_name(kind: &[u8], bucket: Option<&[u8]>) -> String {
    match bucket {
        Some(bucket) => format!("{}/{}", escaped(kind), escaped(bucket)),
        None => escaped(kind),
    }
}

/// Parses the result of [`part_name`] into the bucket type and the bucket.
#[must_use]
pub fn of_part_name(part: &str) -> Option<(Vec<u8>, Option<Vec<u8>>)> {
    let name = |text: &str| unescaped(text).filter(|name| !name.is_empty()).map(Vec::from);
    match part.split_once('/') {
        Some((kind, bucket)) => Some((name(kind)?, Some(name(bucket)?))),
        None => Some((name(part)?, None)),
    }
}

/// Whether a cluster has the bucket type that a part names.
#[must_use]
pub fn has_type(cluster: &Cluster, part: &str) -> bool {
    let Some((kind, _)) = of_part_name(part) else { return false };
    let sets = cluster.properties_of(SERVICE).current();
    kind == DEFAULT_TYPE || sets.iter().any(|(name, _)| type_of_set(name).is_some_and(|known| known == kind))
}

/// Returns the strongly consistent bucket types of a cluster, which no link carries, as [`part_name`] spells them.
#[must_use]
pub fn consistent_types(cluster: &Cluster) -> Vec<String> {
    let sets = cluster.properties_of(SERVICE).current();
    let types = sets.iter().filter(|(name, set)| name.starts_with("type/") && is_consistent(set));
    types.filter_map(|(name, _)| Some(part_name(&type_of_set(name)?, None))).collect()
}

#[derive(Debug, thiserror::Error)]
#[error("the bucket type {bucket_type} has a placement, which this cluster can't use yet: {source}")]
struct PlacementError {
    bucket_type: String,
    source: ChangeError,
}

impl Carries for CarriesBuckets {
    fn settings(&self) -> &[&'static str] {
        if self.definitions.is_some() { &[SERVICE, Definitions::SERVICE] } else { &[SERVICE] }
    }

    /// The default type exists without a property set, with the configured properties.
    fn makes(&self, _service: &str, name: &str) -> bool {
        !is_default_type(name)
    }

    /// The properties of a bucket need not say that its type is consistent, so this cluster's type decides.
    fn carries_set(&self, service: &str, name: &str, set: &PropertySet) -> bool {
        if service == Definitions::SERVICE {
            return !Definitions::is_tombstone(set);
        }
        if marks_removal(name, set) || type_of_set(name).is_some_and(|kind| self.is_reserved(&kind)) {
            return false;
        }
        let of_type = type_of_set(name).and_then(|kind| self.client.buckets().type_props(&kind).ok());
        !of_type.is_some_and(|props| props.is_consistent()) && !is_consistent(set)
    }

    /// The other cluster has other users, so a hook arrives there without its owner. A paused hook keeps its owner, whom the
    /// other cluster does not know, and is therefore paused there too.
    fn export_set(&self, service: &str, set: &PropertySet) -> PropertySet {
        match set.name.split_once('/').filter(|_| service == SERVICE) {
            Some((_, name)) => {
                without_hook_owners(name, set, |hooks| check_hooks(self.access.as_ref(), hooks).is_ok())
            }
            None => set.clone(),
        }
    }

    /// S3 buckets, usage records and other internal data are local to each cluster.
    fn carries(&self, service: &str) -> bool {
        self.services.contains(&service)
    }

    /// Objects and CRDTs are different services. If the clusters disagree on a bucket's data type, each would store
    /// both kinds of keys and serve only one. If they disagree on its consistency, no key of it crosses the link.
    fn differs(&self, _service: &str, name: &str, sets: [&PropertySet; 2]) -> Option<String> {
        let [here, there] = sets.map(is_consistent);
        if here != there && name.starts_with("type/") {
            return Some(format!(
                "the bucket type {} is strongly consistent only {}: the link carries none of its keys",
                String::from_utf8_lossy(&type_of_set(name)?),
                if here { "here" } else { "there" }
            ));
        }
        let [here, there] = sets.map(|set| placement_word(placement_of_set(set)));
        if here != there && name.starts_with("type/") {
            return Some(format!(
                "the bucket type {} has placement={here} here and placement={there} there: the link carries none of its keys",
                String::from_utf8_lossy(&type_of_set(name)?),
            ));
        }
        let [ours, theirs] = sets.map(data_type_of);
        let kind = type_of_set(name).filter(|_| ours != theirs)?;
        let has = |kind: Option<String>| kind.map_or_else(|| "objects".to_owned(), |kind| format!("{kind}s"));
        Some(format!(
            "the bucket type {} is for {} here and for {} there: neither cluster sees what the other has of it",
            String::from_utf8_lossy(&kind),
            has(ours),
            has(theirs)
        ))
    }

    /// A bucket type with a placement is unusable until the cluster has excluded earlier releases.
    fn prepare_for_set<'a>(
        &'a self,
        service: &'a str,
        name: &'a str,
        set: &'a PropertySet,
    ) -> BoxFuture<'a, Result<(), BoxError>> {
        Box::pin(async move {
            let Some(kind) = type_of_set(name).filter(|_| service == SERVICE) else { return Ok(()) };
            let bucket_type = String::from_utf8_lossy(&kind).into_owned();
            let prepared = self.client.buckets().prepare_for_set(set).await;
            Ok(prepared.map_err(|source| PlacementError { bucket_type, source })?)
        })
    }

    /// An active remote type replaces a local one that is not active, and so has no buckets yet.
    fn replaces(&self, _service: &str, _name: &str, sets: [&PropertySet; 2]) -> bool {
        sets.map(is_active) == [false, true]
    }

    fn describe_provenance(&self) -> BoxFuture<'_, Result<Vec<u8>, BoxError>> {
        Box::pin(async move {
            let Some(registry) = &self.registry else { return Ok(Vec::new()) };
            Ok(serde_json::to_vec(&Provenance::of(registry).await?)?)
        })
    }

    fn verify_provenance<'a>(
        &'a self,
        ours: &'a [u8],
        theirs: Option<&'a [u8]>,
    ) -> BoxFuture<'a, Result<(), BoxError>> {
        Box::pin(async move {
            let Some(registry) = &self.registry else { return Ok(()) };
            // A cluster that describes nothing checks nothing either, like an earlier release.
            let read = |json: &[u8]| serde_json::from_slice::<Provenance>(json).ok();
            Ok(read(ours).unwrap_or_default().check(theirs.and_then(read).as_ref(), registry).await?)
        })
    }

    // A released program may wrap this type, and call the three deprecated methods.
    fn prepare_set<'a>(
        &'a self,
        service: &'a str,
        name: &'a str,
        set: &'a PropertySet,
    ) -> BoxFuture<'a, Result<(), String>> {
        Box::pin(
            async move { self.prepare_for_set(service, name, set).await.map_err(|error| error.to_string()) },
        )
    }

    fn provenance(&self) -> BoxFuture<'_, Result<Vec<u8>, String>> {
        Box::pin(async move { self.describe_provenance().await.map_err(|error| error.to_string()) })
    }

    fn check_provenance<'a>(
        &'a self,
        ours: &'a [u8],
        theirs: Option<&'a [u8]>,
    ) -> BoxFuture<'a, Result<(), String>> {
        Box::pin(async move { self.verify_provenance(ours, theirs).await.map_err(|error| error.to_string()) })
    }

    fn slots(&self, _service: &str, key: &[u8]) -> Option<u8> {
        Some(self.props(key)?.stored_n_val())
    }

    fn has(&self, part: &str, _service: &str, key: &[u8]) -> bool {
        let (Some([kind, bucket, _]), Some((of_kind, of_bucket))) = (parts(key), of_part_name(part)) else {
            return false;
        };
        kind == of_kind && of_bucket.is_none_or(|of_bucket| bucket == of_bucket)
    }

    /// A link that replicates a bucket also replicates its type and its search index.
    fn has_set(&self, part: &str, service: &str, name: &str) -> bool {
        if service == Definitions::SERVICE {
            return self.is_searched_with(part, name);
        }
        let kind = part.split_once('/').map_or(part, |(kind, _)| kind);
        match (name.split_once('/'), part.contains('/')) {
            (Some(("type", name)), _) => name == kind,
            (Some(("bucket", name)), true) => name == part,
            (Some(("bucket", name)), false) => name.split_once('/').is_some_and(|(of, _)| of == kind),
            _ => false,
        }
    }

    fn travels(&self, service: &str, key: &[u8]) -> Travels {
        let props = self.props(key);
        let is_reserved = parts(key).is_some_and(|[kind, ..]| self.is_reserved(kind));
        // Other services may place every row by key.
        let is_misplaced =
            [KvVnode::NAME, DtVnode::NAME].contains(&service) && self.client.buckets().is_misplaced(key);
        let is_closed =
            props.is_none() && parts(key).is_some_and(|[kind, ..]| self.client.buckets().is_closed(kind));
        if is_reserved
            || is_closed
            || is_misplaced
            || props.as_ref().is_some_and(|props| props.is_consistent())
        {
            return Travels::NOT;
        }
        let repl = props.map(|props| props.repl).unwrap_or_default();
        Travels {
            at_once: matches!(repl, Repl::Both | Repl::Realtime),
            compared: matches!(repl, Repl::Both | Repl::Fullsync),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_part_has_a_name_whatever_its_bucket_is_called() {
        let odd: [&[u8]; 5] = [b"carts", b"a/b", b"50 %", "k\u{fc}che".as_bytes(), &[0, 0xFF, b'%', b'/']];
        for kind in odd {
            assert_eq!(of_part_name(&part_name(kind, None)), Some((kind.to_vec(), None)));
            for bucket in odd {
                let part = part_name(kind, Some(bucket));
                assert_eq!(of_part_name(&part), Some((kind.to_vec(), Some(bucket.to_vec()))), "{part}");
            }
        }
        for nothing in ["", "/", "sessions/", "/kitchen", "%", "sessions/%F"] {
            assert_eq!(of_part_name(nothing), None, "{nothing}");
        }
    }
}
