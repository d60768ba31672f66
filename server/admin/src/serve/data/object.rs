//! Key inspection: `GET /v1/object` returns a key's siblings or CRDT, and the state of its replicas. A client that may read
//! the bucket sees the value, and one that may also view the cluster sees the replicas.

use super::{DataQuery, QueryResult, browser, invalid, kind_of, unavailable};
use crate::{
    escape::visible,
    serve::{
        admission::Admitted,
        bucket_types::client,
        cluster::{Answer, ErrorResponse, Names, running},
        security::Node,
    },
};
use axum::{Extension, Json, extract::State};
use rondel_access::{On, Permission};
use rondel_core::{Cluster, node::ServedSlot};
use rondel_kv::{CopyAt, DEFAULT_TYPE, GetError, GetOptions, HeldCopy, Sibling};
use serde::Serialize;
use serde_json::Value;
use std::time::Duration;

/// Values are truncated to this length.
const VALUE_BYTES_SHOWN: usize = 4 << 10;
/// The timeout of the read.
const READ_WITHIN: Duration = Duration::from_secs(5);

/// A key's siblings and replicas.
#[derive(Serialize)]
pub(super) struct Object {
    /// The key's partition; `None` before bootstrap.
    partition: Option<u16>,
    /// `objects`, `consistent`, or the name of the bucket's data type.
    kind: &'static str,
    /// The siblings that a read returns, newest first.
    siblings: Vec<SiblingView>,
    /// The value of a CRDT, or of a legacy counter in the default bucket type.
    value: Option<Value>,
    /// Empty for a client that may not view the cluster.
    copies: Vec<Copy>,
}

/// A sibling for display, with binary data escaped.
#[derive(Serialize)]
pub(super) struct SiblingView {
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
    /// `whole` (equal to most replicas), `differs`, `absent`, `damaged`, `silent` or `down`. The replicas of
    /// CRDTs and consistent keys are not compared, and are `up` or `down`.
    state: &'static str,
    siblings: Option<u32>,
    bytes: Option<u64>,
}

pub(super) async fn look_up(
    State(Node { authorizer, node }): State<Node>,
    Extension(admitted): Admitted,
    query: QueryResult,
) -> Answer<Object> {
    let query = DataQuery::parse(query)?;
    let bucket = query.bucket()?;
    let key = query.key()?;
    admitted.authorize(&[Permission::Get], On::Bucket(&bucket))?;

    let cluster = running(&node)?;
    let client = client(&node)?;
    let props = client.buckets().props(&bucket).map_err(invalid)?;
    // The replicas name their partition by its number in this ring, which may be split while they are read.
    let ring = cluster.ring();
    let slots = client.preference_list(&bucket, &key).map_err(invalid)?;

    // Inspect the replicas first, because the read triggers read repair.
    let mut copies = if props.datatype.is_some() || props.is_consistent() {
        uncompared(&slots)
    } else {
        shown(&client.copies(&bucket, &key).await.map_err(refused)?)
    };
    copies.extend(away(cluster, ring.as_ref(), &slots, props.n_val));
    if !authorizer.shows_cluster(admitted.principal()) {
        copies.clear();
    }

    let mut siblings = Vec::new();
    if props.datatype.is_none() {
        let options = GetOptions { timeout: Some(READ_WITHIN), ..GetOptions::default() };
        let fetched = client.get(&bucket, &key, options).await.map_err(refused)?;
        siblings.extend(fetched.iter().flat_map(|fetched| &fetched.siblings).map(SiblingView::new));
    }

    let mut value = None;
    if props.datatype.is_some() || bucket.kind() == DEFAULT_TYPE {
        value = browser(&node)?.crdt(bucket, key).await?;
    }

    let partition = slots.first().map(|slot| slot.partition);
    Ok(Json(Object { partition, kind: kind_of(&props), siblings, value, copies }))
}

fn refused(error: GetError) -> ErrorResponse {
    match error {
        GetError::Name(error) => invalid(error),
        error => unavailable(error),
    }
}

impl SiblingView {
    pub(super) fn new(sibling: &Sibling) -> Self {
        let content = &sibling.content;
        let value = beginning(&content.value);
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

/// Returns the part of a value that is shown. The cut does not split a UTF-8 character.
fn beginning(value: &[u8]) -> &[u8] {
    let shown = &value[..value.len().min(VALUE_BYTES_SHOWN)];
    match str::from_utf8(shown) {
        Err(error) if error.error_len().is_none() && shown.len() < value.len() => {
            &shown[..error.valid_up_to()]
        }
        _ => shown,
    }
}

/// Returns the nodes of a preference list, each once.
fn uncompared(slots: &[ServedSlot]) -> Vec<Copy> {
    let mut copies: Vec<Copy> = Vec::new();
    for slot in slots {
        if copies.iter().all(|copy| copy.node != slot.name) {
            let node = slot.name.clone();
            copies.push(Copy { node, is_owner: slot.is_owner, state: "up", siblings: None, bytes: None });
        }
    }
    copies
}

/// Returns the owners that are missing from a preference list.
fn away(
    cluster: &Cluster,
    ring: Option<&rondel_core::node::RingView>,
    slots: &[ServedSlot],
    n_val: u8,
) -> Vec<Copy> {
    let names = Names::of_members(cluster);
    let Some((ring, first)) = ring.zip(slots.first()) else { return Vec::new() };

    let owners = ring.partitions.get(usize::from(first.partition)).into_iter().flatten().take(n_val.into());
    let answers = |node| slots.iter().any(|slot| slot.is_owner && slot.node == node);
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
    use rondel_proto::id::NodeId;

    #[test]
    fn a_long_value_is_cut_between_characters() {
        let value = format!("a{}", "é".repeat(VALUE_BYTES_SHOWN));
        assert_eq!(beginning(value.as_bytes()).len(), VALUE_BYTES_SHOWN - 1);
        assert_eq!(beginning(b"a\xc3"), b"a\xc3");
    }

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
