//! Key inspection: `GET /v1/object` returns a key's siblings and the state of its replicas. A client that may read the
//! bucket sees the siblings, and one that may also view the cluster sees the replicas.

use super::{
    admission::Admitted,
    authorization::{Authorizer, Resources},
    cluster::{Answer, ErrorResponse, Names, running},
    node::NodeAdmin,
};
use crate::escape::visible;
use axum::{
    Extension, Json,
    extract::{Query, State},
    http::StatusCode,
    routing::get,
};
use base64::{Engine as _, prelude::BASE64_STANDARD};
use bytes::Bytes;
use rondel_access::{On, Permission};
use rondel_core::Cluster;
use rondel_kv::{Bucket, CopyAt, DEFAULT_TYPE, GetError, GetOptions, HeldCopy, Sibling};
use serde::{Deserialize, Serialize};
use std::{sync::Arc, time::Duration};

/// Values are truncated to this length.
const VALUE_BYTES_SHOWN: usize = 4 << 10;
/// The timeout of the read.
const READ_WITHIN: Duration = Duration::from_secs(5);

/// Returns the route.
pub(super) fn router(authorizer: &Authorizer) -> Resources<Arc<NodeAdmin>> {
    let gate_of_bucket = authorizer.clone();
    let object = move |node, who, asked| look_up(gate_of_bucket.clone(), node, who, asked);
    Resources::new(authorizer).route_for_data("/v1/object", get(object))
}

/// The key to look up. A name that is not text is given in Base64.
#[derive(Deserialize)]
struct KeyQuery {
    #[serde(rename = "type")]
    kind: Option<String>,
    bucket: Option<String>,
    bucket_base64: Option<String>,
    key: Option<String>,
    key_base64: Option<String>,
}

/// A key's siblings and replicas.
#[derive(Serialize)]
struct Object {
    /// The key's partition; `None` before bootstrap.
    partition: Option<u16>,
    /// The siblings that a read returns, newest first.
    siblings: Vec<SiblingView>,
    /// Empty for a client that may not view the cluster.
    copies: Vec<Copy>,
}

/// A sibling for display, with binary data escaped.
#[derive(Serialize)]
struct SiblingView {
    /// The value, truncated if it is long.
    value: String,
    bytes: usize,
    is_whole: bool,
    deleted: bool,
    content_type: Option<String>,
    last_modified_ms: u64,
    expires_at_ms: Option<u64>,
    metadata: Vec<[String; 2]>,
    indexes: Vec<[String; 2]>,
}

/// The state of one replica.
#[derive(Serialize)]
struct Copy {
    node: String,
    /// False for a fallback.
    is_owner: bool,
    /// `whole` (equal to most replicas), `differs`, `absent`, `damaged`, `silent` or `down`.
    state: &'static str,
    siblings: Option<u32>,
    bytes: Option<u64>,
}

async fn look_up(
    authorizer: Authorizer,
    State(node): State<Arc<NodeAdmin>>,
    Extension(admitted): Admitted,
    Query(asked): Query<KeyQuery>,
) -> Answer<Object> {
    let cluster = running(&node)?;
    let client = node.client().ok_or_else(|| ErrorResponse {
        status: StatusCode::SERVICE_UNAVAILABLE,
        message: "the node is starting".into(),
        advice: "wait, or ask another node",
    })?;
    let name = named("bucket", asked.bucket, asked.bucket_base64)?;
    let key = named("key", asked.key, asked.key_base64)?;
    let kind = asked.kind.filter(|kind| !kind.is_empty());
    let kind = kind.map_or(Bytes::from_static(DEFAULT_TYPE), Bytes::from);
    let bucket = Bucket::typed(kind, name).map_err(|error| wrong(error.to_string()))?;
    admitted.authorize(&[Permission::Get], On::Bucket(&bucket))?;
    let options = GetOptions { timeout: Some(READ_WITHIN), ..GetOptions::default() };
    // The replicas name their partition by its number in this ring, which may be split while they are read.
    let ring = cluster.ring();
    // Inspect the replicas first, because the read triggers read repair.
    let copies = client.copies(&bucket, &key).await.map_err(refused)?;
    let fetched = client.get(&bucket, &key, options).await.map_err(refused)?;
    Ok(Json(Object {
        partition: copies.first().map(|copy| copy.slot.partition),
        siblings: fetched.iter().flat_map(|fetched| &fetched.siblings).map(SiblingView::new).collect(),
        copies: match authorizer.shows_cluster(admitted.principal()) {
            true => shown(&copies).into_iter().chain(away(cluster, ring.as_ref(), &copies)).collect(),
            false => Vec::new(),
        },
    }))
}

fn named(what: &str, text: Option<String>, base64: Option<String>) -> Result<Bytes, ErrorResponse> {
    match (text, base64) {
        (_, Some(base64)) => match BASE64_STANDARD.decode(&base64) {
            Ok(bytes) => Ok(bytes.into()),
            Err(_) => Err(wrong(format!("`{base64}` is not Base64"))),
        },
        (Some(text), None) => Ok(text.into()),
        (None, None) => Err(wrong(format!("no {what} is named"))),
    }
}

fn wrong(message: String) -> ErrorResponse {
    ErrorResponse {
        status: StatusCode::BAD_REQUEST,
        message,
        advice: "name a bucket, a key, and the type if it has one",
    }
}

fn refused(error: GetError) -> ErrorResponse {
    match error {
        GetError::Name(error) => wrong(error.to_string()),
        error => ErrorResponse {
            status: StatusCode::SERVICE_UNAVAILABLE,
            message: error.to_string(),
            advice: "see which nodes are down; `rondel dt get` reads data types",
        },
    }
}

impl SiblingView {
    fn new(sibling: &Sibling) -> Self {
        let content = &sibling.content;
        let value = &content.value[..content.value.len().min(VALUE_BYTES_SHOWN)];
        let pairs = |pairs: &[(Vec<u8>, Option<Vec<u8>>)]| {
            let shown = |(name, value): &(Vec<u8>, Option<Vec<u8>>)| {
                [visible(name), visible(value.as_deref().unwrap_or_default())]
            };
            pairs.iter().map(shown).collect::<Vec<_>>()
        };
        Self {
            value: visible(value),
            bytes: content.value.len(),
            is_whole: value.len() == content.value.len(),
            deleted: sibling.is_deleted(),
            content_type: content.content_type.as_ref().map(|kind| visible(kind)),
            last_modified_ms: sibling.last_modified_us() / 1_000,
            expires_at_ms: content.expires_at_ms,
            metadata: pairs(&content.user_metadata),
            indexes: pairs(&content.indexes),
        }
    }
}

/// Returns the owners that fallbacks have replaced.
fn away(cluster: &Cluster, ring: Option<&rondel_core::node::RingView>, copies: &[CopyAt]) -> Vec<Copy> {
    let names = Names::of_members(cluster);
    let Some((ring, first)) = ring.zip(copies.first()) else { return Vec::new() };
    let owners =
        ring.partitions.get(usize::from(first.slot.partition)).into_iter().flatten().take(copies.len());
    let answers = |node| copies.iter().any(|copy| copy.slot.is_owner && copy.slot.node == node);
    let away = owners.map(|slot| slot.owner).filter(|owner| !answers(*owner));
    away.map(|owner| Copy {
        node: names.of(owner),
        is_owner: true,
        state: "down",
        siblings: None,
        bytes: None,
    })
    .collect()
}

/// Classifies the replicas. The most common version counts as `whole`; on a tie, the first owner's does.
fn shown(copies: &[CopyAt]) -> Vec<Copy> {
    let digest = |copy: &CopyAt| match copy.held {
        Some(HeldCopy::Object { digest, .. }) => Some(digest),
        _ => None,
    };
    let alike = |of: u64| copies.iter().filter(|copy| digest(copy) == Some(of)).count();
    let whole = copies.iter().rev().filter_map(digest).max_by_key(|of| alike(*of));
    let one = |copy: &CopyAt| {
        let (state, siblings, bytes) = match &copy.held {
            None => ("silent", None, None),
            Some(HeldCopy::Absent) => ("absent", None, None),
            Some(HeldCopy::Damaged) => ("damaged", None, None),
            Some(HeldCopy::Object { digest, siblings, bytes }) => {
                (if Some(*digest) == whole { "whole" } else { "differs" }, Some(*siblings), Some(*bytes))
            }
        };
        Copy { node: copy.slot.name.clone(), is_owner: copy.slot.is_owner, state, siblings, bytes }
    };
    // An owner that is also a fallback still has only one replica.
    let is_told = |at: usize| copies[..at].iter().any(|other| other.slot.node == copies[at].slot.node);
    copies.iter().enumerate().filter(|(at, _)| !is_told(*at)).map(|(_, copy)| one(copy)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use rondel_core::node::ServedSlot;
    use rondel_proto::id::NodeId;

    #[test]
    fn a_copy_that_differs_from_most_others_is_told() {
        let copy = |node: u128, held| {
            let slot =
                ServedSlot { partition: 7, node: NodeId(node), name: format!("node{node}"), is_owner: true };
            CopyAt { slot, held }
        };
        let object = |digest| Some(HeldCopy::Object { digest, siblings: 1, bytes: 9 });
        let states = |copies: &[CopyAt]| shown(copies).iter().map(|copy| copy.state).collect::<Vec<_>>();
        let copies = [copy(1, object(5)), copy(2, object(6)), copy(3, object(6)), copy(4, None)];
        assert_eq!(states(&copies), ["differs", "whole", "whole", "silent"]);
        let copies = [copy(1, object(5)), copy(2, object(5)), copy(1, object(5))];
        assert_eq!(states(&copies), ["whole", "whole"], "one node holds one copy, whatever it stands for");
        let copies = [copy(1, object(5)), copy(2, Some(HeldCopy::Absent)), copy(3, Some(HeldCopy::Damaged))];
        assert_eq!(states(&copies), ["whole", "absent", "damaged"]);
    }
}
