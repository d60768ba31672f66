//! The workload of key-value objects with a secondary index: with siblings, last-write-wins or consistent.

use super::{BANK, Failure, Profile, Quorum, Reading, Receipt, Update, Workload, group_of, parse_key};
use crate::sim::combined::{
    backup::Backup,
    feeds::{FeedSource, contains},
    ledger::{Key, Semantics, Version, Versions},
    node::Node,
    site::{CheckResult, failed},
    swarm::{DataKind, Knob, Knobs},
};
use async_trait::async_trait;
use futures_util::TryStreamExt as _;
use parking_lot::Mutex;
use rondel_backup::RowContent;
use rondel_core::{
    feed::{FeedDefinition, FeedError, RawChange},
    proto::Msg,
    register::Register as _,
    request::RequestError,
    vnode::Vnode as _,
};
use rondel_kv::{
    Bucket, Condition, ConsistentObject, Content, Context, DeleteError, DeleteOptions, Deleted, Direction,
    GetError, GetOptions, KvVnode, ListOptions, OBJECT_BYTES_MAX, Object, PropsChange, PutError, PutOptions,
    QueryOptions, RangeSpec, Sibling, Terms, Writes, view,
};
use serde_json::{Value, json};
use std::{collections::BTreeMap, time::Duration};

const INDEX: &[u8] = b"group_int";
/// The index of the bank's accounts by their versions.
pub(in crate::sim::combined) const VERSION_INDEX: &[u8] = b"version_int";
const CONSISTENT_TYPE: &str = "strong";
/// The node that receives a put computes the expiry time from its own time, and may round it up to a second.
const EXPIRY_TOLERANCE_MS: u64 = 1_000;
/// The TTL of a touch. It is far longer than that of any put, and than any error of a clock.
const TOUCH_TTL: Duration = Duration::from_hours(24 * 2_000);
/// The other keys keep the ledger's stricter rule for siblings.
const TOUCHED_KEYS: [Key; 2] = [2, 3];
/// Links, handoff and the transport treat a row of over 1 MiB apart.
const LARGE_BYTES: usize = 1_100_000;
/// One in this many versions is large, if any is.
const LARGE_EVERY: Version = 41;

pub(in crate::sim::combined) struct Objects {
    profile: Profile,
    pub(in crate::sim::combined) bucket: Bucket,
    /// The properties of a bucket type that the workload creates for itself.
    type_props: Option<Value>,
    /// The bytes that each value has beyond its fields.
    padding: usize,
    has_large_values: bool,
    has_touches: bool,
    /// The earliest expiry time that a touch can have given.
    touched_expiry_min_ms: Mutex<Option<u64>>,
    /// The expiry time that each attempt has given to a version. A TTL may be set or removed between two attempts.
    expiries_ms: Mutex<BTreeMap<Version, Vec<Option<u64>>>>,
}

impl Objects {
    pub(in crate::sim::combined) fn new(name: &'static str, data: DataKind, n_val: u8) -> Self {
        let (bucket_type, semantics) = match data {
            DataKind::Consistent | DataKind::Transactions => (CONSISTENT_TYPE, Semantics::Linearizable),
            DataKind::Lww => ("default", Semantics::LastWriteWins),
            DataKind::Typed => ("custom", Semantics::Siblings),
            _ => ("default", Semantics::Siblings),
        };
        let profile = Profile {
            name,
            bucket_type: Some(bucket_type),
            data,
            semantics,
            n_val,
            has_blind_puts: semantics != Semantics::Linearizable,
            has_queries: true,
        };
        let bucket = profile.bucket().expect("the names are not empty");
        Self {
            profile,
            bucket,
            type_props: None,
            padding: 0,
            has_large_values: false,
            has_touches: false,
            touched_expiry_min_ms: Mutex::default(),
            expiries_ms: Mutex::default(),
        }
    }

    /// Returns objects in a type of their own. `rule` selects a property that only a new type can get.
    pub(super) fn typed(rule: u32) -> Self {
        let mut objects = Self::new("things", DataKind::Typed, 3);
        objects.type_props = Some(match rule {
            0 => json!({}),
            1 => json!({ "placement": "bucket" }),
            _ => {
                objects.profile.semantics = Semantics::LastWriteWins;
                json!({ "write_once": true })
            }
        });
        objects
    }

    pub(super) fn with_knobs(self, knobs: &Knobs) -> Self {
        let object_bytes = knobs.get(Knob::ObjectBytes);
        let has_low_limit = u64::from(object_bytes) < OBJECT_BYTES_MAX;
        Self {
            // Three siblings exceed a lowered limit.
            padding: if has_low_limit { object_bytes as usize / 3 } else { 0 },
            has_large_values: knobs.is_on(Knob::LargeValues) && !has_low_limit,
            has_touches: knobs.is_on(Knob::Touches),
            ..self
        }
    }

    pub(super) async fn set_props(&self, node: &Node, props: Value) -> CheckResult {
        let changed = node.kv.buckets().set_bucket_props(&self.bucket, &props_change(&props)).await;
        changed.map_err(failed("a change of properties"))
    }

    pub(in crate::sim::combined) fn content(&self, version: Version) -> Content {
        let group = group_of(version);
        let mut indexes = vec![(INDEX.to_vec(), Some(group.to_string().into_bytes()))];
        if self.profile.name == BANK {
            indexes.push((VERSION_INDEX.to_vec(), Some(version.to_string().into_bytes())));
        }

        let json = json!({ "version_i": version, "group_i": group, "body_t": format!("all v{version}") });
        let padding = if self.is_large(version) { LARGE_BYTES } else { self.padding };
        Content {
            content_type: Some(b"application/json".to_vec()),
            indexes,
            ..Content::text(json.to_string() + &" ".repeat(padding))
        }
    }

    async fn list_in_reverse(&self, node: &Node, group: Option<u32>) -> Result<Vec<Key>, Failure> {
        let mut range = RangeSpec::default();
        range.direction = Direction::Descending;
        range.index = group.map(|_| INDEX.into());
        range.bounds.eq = group.map(|group| group.to_string().into());

        let mut scan = node.kv.range(&self.bucket, &range).map_err(Failure::refused)?;
        let page = scan.next_page(&node.kv, usize::MAX).await.map_err(Failure::refused)?;
        if !page.matches.is_sorted_by(|a, b| a.key > b.key) {
            return Err(Failure::Wrong(format!("a descending range is out of order: {page:?}")));
        }
        page.matches.iter().rev().map(|found| parse_key(&found.key)).collect()
    }

    fn is_touched(&self, content: &Content) -> bool {
        self.touched_expiry_min_ms.lock().is_some_and(|min| content.expires_at_ms >= Some(min))
    }

    fn stored_versions(&self, object: &Msg<Object>) -> Result<Versions, Failure> {
        let mut siblings = view(object, 0);
        if self.profile.semantics == Semantics::LastWriteWins {
            siblings.truncate(1);
        }
        self.versions(&siblings)
    }

    pub(in crate::sim::combined) fn versions(&self, siblings: &[Sibling]) -> Result<Versions, Failure> {
        siblings.iter().filter(|sibling| !sibling.is_deleted()).map(|it| self.version(&it.content)).collect()
    }

    pub(in crate::sim::combined) fn version(&self, found: &Content) -> Result<Version, Failure> {
        let json_bytes = found.value.iter().position(|byte| *byte == b'}').map_or(0, |end| end + 1);
        let json: Value = serde_json::from_slice(&found.value[..json_bytes]).map_err(Failure::wrong)?;
        let version = serde_json::from_value(json["version_i"].clone()).map_err(Failure::wrong)?;
        if *found != (Content { expires_at_ms: found.expires_at_ms, ..self.content(version) }) {
            return Err(Failure::Wrong(format!("version {version} has the content {found:?}")));
        }

        // The bank puts its accounts in transactions, without a TTL.
        let expected = self.expiries_ms.lock().get(&version).cloned().unwrap_or_else(|| vec![None]);
        let is_right = |expected: &Option<u64>| match found.expires_at_ms.zip(*expected) {
            Some((found, expected)) => found.abs_diff(expected) <= EXPIRY_TOLERANCE_MS,
            None => found.expires_at_ms == *expected,
        };
        match expected.iter().any(is_right) || self.is_touched(found) {
            true => Ok(version),
            false => Err(Failure::Wrong(format!(
                "version {version} expires at {:?}, not {expected:?}",
                found.expires_at_ms
            ))),
        }
    }
}

#[async_trait]
impl Workload for Objects {
    fn profile(&self) -> Profile {
        self.profile
    }

    fn is_large(&self, version: Version) -> bool {
        self.has_large_values && version.is_multiple_of(LARGE_EVERY)
    }

    async fn create(&self, node: &Node) -> CheckResult {
        if let Some(props) = &self.type_props {
            let buckets = node.kv.buckets();
            let created = buckets.create_type(self.bucket.kind(), &props_change(props)).await;
            created.map_err(failed("creating a type"))?;
            return buckets.activate_type(self.bucket.kind()).await.map_err(failed("activating a type"));
        }

        match (self.profile.semantics, self.profile.n_val) {
            (Semantics::Linearizable, _) => {
                // The operator corrects the type before activating it. The discarded `n_val` must leave no trace.
                let buckets = node.kv.buckets();
                for n_val in [1, self.profile.n_val] {
                    let props = props_change(&json!({ "consistent": true, "n_val": n_val }));
                    buckets
                        .create_type(self.bucket.kind(), &props)
                        .await
                        .map_err(failed("creating a type"))?;
                }
                buckets.activate_type(self.bucket.kind()).await.map_err(failed("activating a type"))
            }
            (Semantics::LastWriteWins, _) => {
                self.set_props(node, json!({ "allow_mult": false, "last_write_wins": true })).await
            }
            (_, 3) => Ok(()),
            (_, n_val) => self.set_props(node, json!({ "n_val": n_val })).await,
        }
    }

    async fn read(&self, node: &Node, key: Key, quorum: Quorum) -> Result<Reading, Failure> {
        let n_val = node.kv.buckets().props(&self.bucket).map_err(Failure::refused)?.n_val;
        // Some linked clusters have fewer than three slots per partition, which lowers their default `n_val`.
        if node.has_fixed_n_vals
            && n_val != self.profile.n_val.min(node.cluster.replicas().unwrap_or(u8::MAX))
        {
            return Err(Failure::Wrong(format!("the bucket has n_val {n_val}")));
        }
        let options = GetOptions { r: quorum.replicas(), pr: quorum.owners(), ..GetOptions::default() };
        let found = node.kv.get(&self.bucket, key.to_string().as_bytes(), options).await;
        let Some(found) = found? else { return Ok(Reading::default()) };
        let versions = self.versions(&found.siblings)?;
        let newest = self.versions(found.siblings.get(..1).unwrap_or_default())?.pop_first();
        let is_touched = found.siblings.first().is_some_and(|newest| self.is_touched(&newest.content));
        Ok(Reading {
            versions,
            newest,
            is_touched,
            context: Some(found.context.to_bytes()),
            ..Reading::default()
        })
    }

    fn allows_touches(&self, key: Key) -> bool {
        self.has_touches && TOUCHED_KEYS.contains(&key)
    }

    async fn touch(&self, node: &Node, key: Key, quorum: Quorum) -> Result<bool, Failure> {
        let expiry_min_ms = node.cluster.env().unix_ms() + TOUCH_TTL.as_secs() * 1_000 / 2;
        self.touched_expiry_min_ms.lock().get_or_insert(expiry_min_ms);

        let writes = Writes {
            w: quorum.owners(),
            pw: quorum.owners(),
            node_confirms: quorum.nodes(),
            strict: quorum.owners().is_some(),
            ..Writes::default()
        };
        let touched = node.kv.touch(&self.bucket, key.to_string().as_bytes(), TOUCH_TTL, writes).await;
        touched.map_err(|error| put_failure(node, error))
    }

    async fn write(&self, node: &Node, update: Update, quorum: Quorum) -> Result<Receipt, Failure> {
        let key = update.key.to_string().into_bytes();
        let condition = match &update.read {
            _ if !update.is_conditional => Condition::Always,
            Some(read) if !read.versions.is_empty() => Condition::Unchanged,
            _ => Condition::Absent,
        };
        let context = update.read.and_then(|read| read.context);
        let context = context.map(|bytes| Context::from_bytes(&bytes)).transpose().map_err(Failure::wrong)?;
        let Some(version) = update.version else {
            let options = DeleteOptions {
                context,
                w: quorum.owners(),
                pw: quorum.owners(),
                request_id: update.request_id,
                ..DeleteOptions::default()
            };
            return match node.kv.delete_on_nodes(&self.bucket, &key, options, quorum.nodes()).await {
                Ok(Deleted::Done) => Ok(Receipt::Deleted),
                Ok(Deleted::Absent) => Ok(Receipt::Absent),
                Err(DeleteError::Read(error)) => Err(error.into()),
                Err(DeleteError::Write(error)) => Err(put_failure(node, error)),
            };
        };

        let ttl = node.kv.buckets().props(&self.bucket).map_err(Failure::refused)?.ttl;
        let expiry_ms = ttl.map(|ttl| node.cluster.env().unix_ms() + ttl.as_secs() * 1_000);
        self.expiries_ms.lock().entry(version).or_default().push(expiry_ms);

        let options = PutOptions {
            context: context.unwrap_or_default(),
            condition,
            // The read that checks a condition takes no other quorum from the put.
            strict: update.is_conditional && quorum.owners().is_some(),
            w: quorum.owners(),
            pw: quorum.owners(),
            node_confirms: quorum.nodes(),
            return_body: self.profile.semantics == Semantics::Linearizable,
            request_id: update.request_id,
            ..PutOptions::default()
        };
        // A third of the puts are bulk writes, in both groups.
        let kv = if version.is_multiple_of(3) { &node.kv.clone().with_bulk_puts() } else { &node.kv };
        let stored = kv.put(&self.bucket, Some(&key), self.content(version), options).await;
        let stored = stored.map_err(|error| put_failure(node, error))?;
        Ok(Receipt::Stored(stored.object.and_then(|object| object.context.token())))
    }

    async fn list(&self, node: &Node, group: Option<u32>) -> Result<Vec<Key>, Failure> {
        if node.cluster.env().random_u128().is_multiple_of(3) {
            return self.list_in_reverse(node, group).await;
        }
        let Some(group) = group else {
            let names = node.kv.list_keys(&self.bucket, ListOptions::default()).try_concat().await;
            return names.map_err(Failure::refused)?.iter().map(|name| parse_key(name)).collect();
        };
        let term = Terms::Is(group.to_string().into_bytes().into());
        let page = node.kv.query(&self.bucket, INDEX, &term, QueryOptions::default()).await;
        page.map_err(Failure::refused)?.matches.iter().map(|found| parse_key(&found.key)).collect()
    }

    fn feed_source(&self) -> Option<&dyn FeedSource> {
        // A feed's prefix does not select the rows of a type with another placement.
        self.type_props.is_none().then_some(self)
    }

    fn saved(&self, content: &RowContent, _: &[u8]) -> Result<Versions, Failure> {
        match content {
            RowContent::Values(values) => values.iter().map(|value| self.version(value)).collect(),
            other => Err(Failure::Wrong(format!("an object is saved as {other:?}"))),
        }
    }

    fn backed_up(&self, backup: &Backup, key: Key) -> Result<Versions, Failure> {
        let Some(item) = backup.item(self.profile.name, key) else { return Ok(Versions::new()) };
        if self.profile.semantics == Semantics::Linearizable {
            // A fencing token precedes the content.
            let content =
                Msg::<Content>::from_bytes(item.slice(size_of::<u64>()..)).map_err(Failure::wrong)?;
            return Ok([self.version(&content.to_owned())?].into());
        }
        self.stored_versions(&Msg::from_bytes(item).map_err(Failure::wrong)?)
    }
}

impl FeedSource for Objects {
    fn definition(&self) -> FeedDefinition {
        let is_consistent = self.profile.semantics == Semantics::Linearizable;
        let mut definition =
            FeedDefinition::new(if is_consistent { ConsistentObject::NAME } else { KvVnode::NAME });
        definition.prefix = self.bucket.prefix();
        definition
    }

    fn versions_in(&self, change: &RawChange) -> Result<Versions, Failure> {
        if self.profile.semantics == Semantics::Linearizable {
            let found = change.register::<ConsistentObject>().map_err(Failure::wrong)?;
            return found.iter().map(|found| self.version(found.value.content())).collect();
        }
        let object = change.item().map_err(Failure::wrong)?;
        self.stored_versions(&object.ok_or_else(|| Failure::wrong("a change has no object"))?)
    }

    fn follows(&self, later: &RawChange, earlier: &RawChange) -> Result<bool, FeedError> {
        if self.profile.semantics != Semantics::Linearizable {
            return contains::<KvVnode>(later, earlier);
        }
        // A delete shows no token.
        let values = later.register::<ConsistentObject>()?.zip(earlier.register::<ConsistentObject>()?);
        Ok(values.is_none_or(|(later, earlier)| later.token >= earlier.token))
    }
}

impl From<GetError> for Failure {
    fn from(error: GetError) -> Self {
        match error {
            // A get has no condition or hook that could refuse it.
            GetError::Name(_) | GetError::Request(RequestError::Refused(_) | RequestError::Repeated) => {
                Self::wrong(error)
            }
            GetError::Request(error) => match Self::from(error) {
                Self::Unknown(why) => Self::Refused(why),
                failure => failure,
            },
        }
    }
}

impl From<PutError> for Failure {
    fn from(error: PutError) -> Self {
        match error {
            PutError::MatchFound | PutError::Modified | PutError::NotFound => Self::Conflict,
            PutError::Request(error) => error.into(),
            other => Self::wrong(other),
        }
    }
}

fn put_failure(node: &Node, error: PutError) -> Failure {
    match error {
        PutError::TooLarge { .. } | PutError::TooManySiblings { .. } if node.has_low_limits => {
            Failure::OverLimit
        }
        error => error.into(),
    }
}

fn props_change(props: &Value) -> PropsChange {
    PropsChange::from_json(props).expect("the workloads' properties are valid")
}
