//! The backup scan: reads the rows of all services.
//!
//! A scan is complete only for rows that are replicated to as many slots as it asks. Objects and CRDTs each take one
//! pass, whose [`ScanPlan`] knows the `n_val` of each bucket. An owner's row, or its lack of one, counts only if that
//! owner was chosen for the row's `n_val`. Consistent objects have a single scan too, because a transaction may span
//! bucket types. Any other service has one scan for each `n_val` in use, which keeps only the rows with that `n_val`.

use super::{Cursors, Holds, RingRange, Row, Skipped, changes::ChangeScope, snapshot};
use crate::services::{BucketService, DataTypes, RowStream, ServiceRegistry};
use bytes::Bytes;
use futures_util::{StreamExt as _, TryStreamExt as _};
use parking_lot::Mutex;
use rondel_buckets::{escaped, parts, unescaped};
use rondel_core::{
    node::MemberState,
    register::Register as _,
    request::{RequestError, ScanPlan},
    vnode::Vnode as _,
};
use rondel_dt::DtVnode;
use rondel_kv::{ConsistentObject, KvVnode};
use rondel_proto::boxed;
use serde::{Deserialize, Serialize};
use std::{
    collections::{BTreeMap, BTreeSet},
    fmt, mem,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU8, Ordering},
    },
};

/// An error names at most this many buckets.
const NAMES_MAX: usize = 5;

/// The rows of a backup, page by page.
pub struct Rows {
    registry: ServiceRegistry,
    since_ms: u64,
    /// `None` for all rows.
    changes: Option<ChangeScope>,
    slots: Arc<SlotCounts>,
    /// `None` for the whole ring.
    range: Option<RingRange>,
    /// The scans that have not begun, the next one last.
    left: Vec<(Arc<dyn BucketService>, Pass)>,
    current: Option<Scan>,
    /// The members that were down when the backup began, if buckets with a single replica may have gaps.
    tolerated: Vec<String>,
    uncovered: Arc<Uncovered>,
    /// The types and buckets with a single replica of which a row was found.
    non_empty: BTreeSet<Scope>,
    /// The damaged keys that the caller has not taken yet. `None` if such a key fails the backup.
    skipped: Option<Vec<Skipped>>,
}

/// A running scan of one service.
struct Scan {
    service: Arc<dyn BucketService>,
    pass: Pass,
    /// Never locked: the mutex only makes [`Rows`] `Sync`.
    pages: Mutex<RowStream>,
}

/// The rows that one scan covers.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Pass {
    Objects,
    DataTypes,
    /// Consistent objects and tables.
    Consistent,
    /// The rows of another service that have this many slots.
    Other(u8),
    /// The changed keys of S3 buckets.
    S3Keys,
}

/// What the scans could not read. Their tasks record it before they return a later page.
#[derive(Default)]
struct Uncovered {
    /// Whether the buckets with a single replica were left out of a partition.
    has_gap: AtomicBool,
    /// The number of slots for which a scan has failed, or 0.
    failed_n: AtomicU8,
}

impl Uncovered {
    /// Records that rows with `n` slots can't be read, and returns whether the backup continues.
    fn record(&self, n: u8, allows_gaps: bool) -> bool {
        let is_gap = allows_gaps && n == 1;
        if is_gap {
            self.has_gap.store(true, Ordering::SeqCst);
        } else {
            self.failed_n.store(n, Ordering::SeqCst);
        }
        is_gap
    }
}

/// A bucket type, and one of its buckets if that has its own number of slots.
type Scope = (Bytes, Option<Bytes>);

/// The fewest slots that hold a row: by bucket type, with the buckets that differ from their type.
struct SlotCounts(BTreeMap<Bytes, (u8, BTreeMap<Bytes, u8>)>);

/// A bucket, or a bucket type, with a single replica, of which a backup lacks whatever some unreachable nodes hold.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Gap {
    /// The bucket type, percent-encoded.
    pub bucket_type: String,
    /// The bucket, percent-encoded; `None` if the whole type has a single replica.
    pub bucket: Option<String>,
    /// The names of the nodes that were down.
    pub nodes: Vec<String>,
    /// Whether it is known to have rows. If not, it is probably empty.
    pub has_rows: bool,
}

impl Rows {
    pub(super) fn new(registry: &ServiceRegistry, since_ms: u64) -> Self {
        let slots = SlotCounts::of(registry);
        let counts = slots.counts();
        let mut services: Vec<_> = registry.all().collect();
        services.sort_by_key(|service| Holds::of_service(service.as_ref()));
        let scans = services.into_iter().rev().flat_map(|service| match service.name() {
            KvVnode::NAME => vec![(service.clone(), Pass::Objects)],
            // Tables need the snapshot even on a node without consistent objects.
            DtVnode::NAME
                if registry.named(ConsistentObject::NAME.as_bytes()).is_none()
                    && registry.tables().is_some() =>
            {
                vec![(service.clone(), Pass::Consistent), (service.clone(), Pass::DataTypes)]
            }
            DtVnode::NAME => vec![(service.clone(), Pass::DataTypes)],
            ConsistentObject::NAME => vec![(service.clone(), Pass::Consistent)],
            _ => counts.iter().map(|n| (service.clone(), Pass::Other(*n))).collect(),
        });
        Self {
            registry: registry.clone(),
            since_ms,
            changes: None,
            left: scans.collect(),
            slots: Arc::new(slots),
            range: None,
            current: None,
            tolerated: Vec::new(),
            uncovered: Arc::default(),
            non_empty: BTreeSet::new(),
            skipped: None,
        }
    }

    /// Keeps only the objects and CRDTs of a range. After an error, the rows so far are valid, and the range can be resumed.
    #[must_use]
    pub fn in_range(mut self, range: RingRange) -> Self {
        self.left
            .retain(|(_, pass)| *pass == Pass::DataTypes || *pass == Pass::Objects && !range.past_objects);
        Self { range: Some(range), ..self }
    }

    /// Keeps only the rows that no [range](Self::in_range) has: consistent keys, tables, and those of further services.
    #[must_use]
    pub fn outside_ranges(mut self) -> Self {
        self.left.retain(|(_, pass)| !matches!(pass, Pass::Objects | Pass::DataTypes));
        self
    }

    /// Keeps only the rows that some member has stored since its cursor. The caller must record the
    /// [absent members](Self::take_absent). [`RequestError::Refused`] then says why only all rows can show the changes.
    #[must_use]
    pub fn changed_since(self, cursors: Cursors) -> Self {
        Self { changes: Some(ChangeScope::new(cursors)), ..self }
    }

    /// Replaces the [changed](Self::changed_since) rows with an empty [one for each S3 key](Row::of_s3_key) that has changed.
    /// The bucket's id, in decimal, stands for its name.
    #[must_use]
    pub fn s3_keys(mut self) -> Self {
        self.left.truncate(1);
        self.left.iter_mut().for_each(|(_, pass)| *pass = Pass::S3Keys);
        self
    }

    /// Returns the ids of the members that have missed a part of the [changes](Self::changed_since) since the last call.
    pub fn take_absent(&mut self) -> BTreeSet<String> {
        self.changes.as_ref().map(ChangeScope::take_absent).unwrap_or_default()
    }

    /// Lets the backup go on where a bucket's only replica is down, provided that other buckets have more replicas. The
    /// caller must record the [`gaps`](Self::gaps).
    #[must_use]
    pub fn with_gaps(mut self) -> Self {
        if self.slots.scopes().any(|(_, n)| n > 1) {
            self.tolerated = self.members_down();
        }
        self
    }

    /// Lets the backup go on past keys with too few intact replicas. The caller must record
    /// [those keys](Self::take_skipped).
    #[must_use]
    pub fn skipping_damaged(self) -> Self {
        Self { skipped: Some(Vec::new()), ..self }
    }

    /// Returns the damaged keys that were skipped since the last call.
    pub fn take_skipped(&mut self) -> Vec<Skipped> {
        self.skipped.as_mut().map(mem::take).unwrap_or_default()
    }

    /// Returns the next page of rows, or `None` after the last. An error ends the scan and leaves the backup
    /// incomplete.
    ///
    /// # Errors
    /// [`RequestError`]: too few replicas of a partition are available, an `n_val` was lowered during the backup, or
    /// the snapshot of the consistent objects has expired or stays in use by another backup.
    #[boxed]
    pub async fn next(&mut self) -> Option<Result<Vec<Row>, RequestError>> {
        loop {
            let Some(Scan { service, pass, pages }) = &mut self.current else {
                let (service, pass) = self.left.pop()?;
                match self.start(service.as_ref(), pass) {
                    Ok(pages) => self.current = Some(Scan { service, pass, pages: Mutex::new(pages) }),
                    Err(error) => return Some(Err(error)),
                }
                continue;
            };
            let page = pages.get_mut().next().await;

            // Surplus replicas may have been removed from the slots that the scan has asked. The pages of a range are kept
            // even if it fails later, so each one is checked.
            if (page.is_none() || self.range.is_some())
                && SlotCounts::of(&self.registry).has_fewer_than(&self.slots)
            {
                self.current = None;
                return Some(Err(RequestError::NotServing("an n_val was lowered during the backup".into())));
            }

            let may_have_gap = !self.tolerated.is_empty();
            let is_meant = |row: &Row| match *pass {
                Pass::Other(n) => self.slots.of_row(row).is_some_and(|(.., slots)| slots == n),
                _ => true,
            };
            match page {
                Some(Ok(page)) => {
                    let rows =
                        page.into_iter().map(|(row, item)| Row::of_service(service.as_ref(), row, item));
                    let rows: Vec<Row> = rows.filter(is_meant).collect();
                    if may_have_gap {
                        let scopes =
                            rows.iter().filter_map(|row| self.slots.of_row(row)).filter(|(.., n)| *n == 1);
                        self.non_empty
                            .extend(scopes.map(|(kind, bucket, _)| (kind.clone(), bucket.cloned())));
                    }
                    return Some(Ok(rows));
                }
                Some(Err(error)) => match error.corrupt_key().zip(self.skipped.as_mut()) {
                    Some((key, skipped)) => {
                        let row = Row::of_service(service.as_ref(), key, Bytes::new());
                        skipped.extend(Skipped::of_row(&row).filter(|_| is_meant(&row)));
                        return Some(Ok(Vec::new()));
                    }
                    None => {
                        let allows_gaps = may_have_gap && matches!(error, RequestError::Uncovered { .. });
                        if !matches!(*pass, Pass::Other(n) if self.uncovered.record(n, allows_gaps)) {
                            return Some(Err(error));
                        }
                    }
                },
                None => self.current = None,
            }
        }
    }

    /// What the rows so far lack. Empty without [`with_gaps`](Self::with_gaps).
    #[must_use]
    pub fn gaps(&self) -> Vec<Gap> {
        let gap = |(scope, _): (Scope, u8)| Gap {
            bucket_type: escaped(&scope.0),
            bucket: scope.1.as_deref().map(escaped),
            nodes: self.tolerated.clone(),
            has_rows: self.non_empty.contains(&scope),
        };
        let has_gap = self.uncovered.has_gap.load(Ordering::SeqCst);
        self.slots.scopes().filter(|(_, n)| has_gap && *n == 1).map(gap).collect()
    }

    /// Describes an error of [`next`](Self::next) for an operator: which buckets cannot be read, and which nodes are down.
    #[must_use]
    pub fn explain(&self, error: &RequestError) -> String {
        let n = self.uncovered.failed_n.load(Ordering::SeqCst);
        let mut text = match &self.current {
            Some(Scan { pass: Pass::Consistent, .. }) => match error {
                RequestError::NotServing(reason) => format!("the consistent keys cannot be read: {reason}"),
                error => format!("the consistent keys cannot be read: {error}"),
            },
            Some(_) if n > 0 => {
                let scopes = self.slots.scopes().filter(|(_, slots)| *slots == n);
                let name = |((kind, bucket), _): (Scope, u8)| {
                    describe(&escaped(&kind), bucket.as_deref().map(escaped).as_deref())
                };
                let mut names: Vec<String> = scopes.map(name).collect();
                if names.len() > NAMES_MAX {
                    let more = names.split_off(NAMES_MAX).len();
                    names.push(format!("{more} more"));
                }
                format!("{} (n_val {n}) cannot be read: {error}", names.join(", "))
            }
            _ => error.to_string(),
        };
        let down = self.members_down();
        if !down.is_empty() {
            text += &format!("; down: {}", down.join(", "));
        }
        text
    }

    fn start(&mut self, service: &dyn BucketService, pass: Pass) -> Result<RowStream, RequestError> {
        let registry = self.registry.clone();
        match pass {
            Pass::Objects => registry.kv().whole_objects_in(self.next_plan()?, self.since_ms),
            Pass::DataTypes => {
                let values = DataTypes::new(registry.cluster(), registry.kv().buckets().clone());
                values.client.whole_values_in(self.next_plan()?)
            }
            Pass::Consistent => Ok(snapshot::scan(registry, self.changes.clone())),
            Pass::S3Keys => {
                let Some((store, changes)) = registry.s3().zip(self.changes.as_ref()) else {
                    return Ok(Box::pin(futures_util::stream::empty()));
                };
                let named = |(id, key): (u64, String)| {
                    (Row::of_s3_key(&id.to_string(), key.as_bytes(), Bytes::new()).row, Bytes::new())
                };
                let keys = store.changed_keys(|plan| changes.restrict(plan))?;
                Ok(Box::pin(keys.map_ok(move |page| page.into_iter().map(named).collect())))
            }
            Pass::Other(_) if self.changes.is_some() => Err(RequestError::Refused(format!(
                "the service `{}` does not list its changes",
                service.name()
            ))),
            Pass::Other(n) => service.back_up(n, self.since_ms),
        }
    }

    fn next_plan(&mut self) -> Result<ScanPlan, RequestError> {
        let slots = self.slots.clone();
        let uncovered = self.uncovered.clone();
        let allows_gaps = !self.tolerated.is_empty();
        let plan = ScanPlan::new(slots.counts(), move |key| slots.of_key(key).map(|(.., n)| n))
            .on_uncovered(move |n| uncovered.record(n, allows_gaps));
        let plan = match &self.changes {
            Some(changes) => changes.restrict(plan),
            None => plan,
        };

        let Some(range) = &mut self.range else { return Ok(plan) };
        // The cursor applies only to the first pass.
        let after = mem::take(&mut range.after);
        plan.range(range.index, (!after.is_empty()).then(|| after.into()))
    }

    fn members_down(&self) -> Vec<String> {
        let members = self.registry.cluster().status().members.into_iter();
        members.filter(|member| member.state != MemberState::Up).map(|member| member.name).collect()
    }
}

impl SlotCounts {
    fn of(registry: &ServiceRegistry) -> Self {
        Self(registry.kv().buckets().least_slots_by_bucket())
    }

    /// The type of a row, its bucket if that differs from the type, and its number of slots. `None` for an unknown type.
    fn of_row(&self, row: &Row) -> Option<(&Bytes, Option<&Bytes>, u8)> {
        self.of_key(row.service_and_key().1)
    }

    fn of_key(&self, key: &[u8]) -> Option<(&Bytes, Option<&Bytes>, u8)> {
        let [kind, bucket, _] = parts(key)?;
        let (kind, (n, buckets)) = self.0.get_key_value(kind)?;
        Some(buckets.get_key_value(bucket).map_or((kind, None, *n), |(bucket, n)| (kind, Some(bucket), *n)))
    }

    fn of_scope(&self, (kind, bucket): &Scope) -> Option<u8> {
        let (n, buckets) = self.0.get(kind)?;
        Some(*bucket.as_ref().and_then(|bucket| buckets.get(bucket)).unwrap_or(n))
    }

    fn counts(&self) -> BTreeSet<u8> {
        self.scopes().map(|(_, n)| n).collect()
    }

    fn scopes(&self) -> impl Iterator<Item = (Scope, u8)> {
        self.0.iter().flat_map(|(kind, (n, buckets))| {
            let buckets = buckets.iter().map(|(bucket, n)| ((kind.clone(), Some(bucket.clone())), *n));
            [((kind.clone(), None), *n)].into_iter().chain(buckets)
        })
    }

    /// Whether any bucket has fewer slots than it has in `earlier`.
    fn has_fewer_than(&self, earlier: &Self) -> bool {
        let is_lower = |(scope, _): (Scope, u8)| {
            self.of_scope(&scope).zip(earlier.of_scope(&scope)).is_some_and(|(now, then)| now < then)
        };
        self.scopes().chain(earlier.scopes()).any(is_lower)
    }
}

impl Gap {
    /// Whether the gap may concern this bucket type and bucket. `None` stands for all.
    #[must_use]
    pub fn overlaps(&self, bucket_type: Option<&[u8]>, bucket: Option<&[u8]>) -> bool {
        let is = |encoded: &str, name: &[u8]| unescaped(encoded).is_some_and(|decoded| decoded == name);
        bucket_type.is_none_or(|name| is(&self.bucket_type, name))
            && self.bucket.as_deref().zip(bucket).is_none_or(|(encoded, name)| is(encoded, name))
    }
}

impl fmt::Display for Gap {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let what = describe(&self.bucket_type, self.bucket.as_deref());
        write!(out, "what {} held of {what} (n_val 1)", self.nodes.join(" and "))
    }
}

fn describe(bucket_type: &str, bucket: Option<&str>) -> String {
    match bucket {
        Some(bucket) => format!("the bucket {bucket_type}/{bucket}"),
        None => format!("the bucket type {bucket_type}"),
    }
}
