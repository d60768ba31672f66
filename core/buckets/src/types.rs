//! Bucket types and per-bucket properties, stored in the cluster state.
//!
//! Each type, and each bucket with its own properties, is a property set in core's catalog. A set holds JSON of what
//! differs from the defaults, so releases may support different properties. The sets are decoded once per change and
//! cached.

mod consistent;
mod copies;
mod hook_owners;
mod moves;
mod placement;
mod removal;
mod replicas;
mod saved;
mod set_names;

pub use consistent::is_consistent;
pub use copies::{ShortOfCopies, SurplusCopies};
pub use hook_owners::{HookOwner, StoredHooks, without_hook_owners};
pub use placement::{Located, placement_of_set};
pub use removal::{ResetMarker, marks_removal, reopened_type};
pub use saved::SiblingRules;
pub use set_names::{escaped, is_default_type, type_of_set, unescaped};

use crate::{
    bucket::{Bucket, DEFAULT_TYPE, check_type},
    error::{NameError, PropsError},
    known::Known,
    props::{
        CONSISTENT, InvalidProp, Phase, Props, PropsChange, check, n_val_move::NValMove, placement::PLACEMENT,
    },
};
use bytes::Bytes;
use copies::ReplicaCountRange;
use moves::StoredMove;
use rondel_core::{
    Cluster,
    consensus::PropertySet,
    node::{NodeConfig, Origin, Properties, PropertySets, ReplicaMove},
};
use serde_json::{Value, json};
use set_names::{Name, bucket_name, type_name};
use std::{collections::BTreeMap, fmt, ops::RangeInclusive, sync::Arc};

/// The service name under which the catalog stores bucket properties: that of the key-value service.
#[doc(hidden)]
pub const SERVICE: &str = "kv";
const N_VAL: &str = "n_val";
/// Properties that survive a reset, because they were fixed when the type was created.
const FIXED: [&str; 4] = ["datatype", "hll_precision", "write_once", PLACEMENT];
/// Likewise for a consistent type. Its buckets can't override them either.
const FIXED_IF_CONSISTENT: [&str; 3] = [CONSISTENT, N_VAL, PLACEMENT];

/// A bucket type.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BucketType {
    /// Its name.
    pub name: Bytes,
    /// Whether the type can be used. An inactive type can be recreated with other properties.
    pub active: bool,
    /// The properties that its buckets inherit.
    pub props: Props,
}

/// Access to a cluster's bucket types and bucket properties, for any service that stores keys in buckets. Cheap to
/// clone.
#[derive(Clone)]
pub struct Buckets {
    cluster: Cluster,
    /// The committed property sets of types and buckets.
    properties: Properties,
    default_type: Arc<Props>,
    check: Arc<Check>,
    types: Known<Types>,
}

type Check = dyn Fn(&Props, &PropsChange) -> Vec<InvalidProp> + Send + Sync;

/// Returns the CRDT that a bucket type's property set names, or `None` for objects.
#[doc(hidden)]
#[must_use]
pub fn data_type_of(set: &PropertySet) -> Option<String> {
    CommittedProps::read(set).change.to_json()["datatype"].as_str().map(str::to_owned)
}

/// Whether a property set belongs to an active bucket type.
#[doc(hidden)]
#[must_use]
pub fn is_active(set: &PropertySet) -> bool {
    CommittedProps::read(set).active
}

/// The committed state of a type or bucket.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
struct CommittedProps {
    active: bool,
    /// The lowest `n_val` that objects may have been written with. `None` means the type's.
    least_n_val: Option<u8>,
    /// The highest number of replicas that objects may still have. `None` means the type's.
    most_n_val: Option<u8>,
    /// All objects of the bucket have `least_n_val` replicas, regardless of its type's other buckets.
    is_copied: bool,
    /// The copy has also raised the N in each row, which releases up to 0.1.6 did not.
    are_rows_raised: bool,
    /// The change of `n_val` that the replicas are following.
    moving: Option<StoredMove>,
    /// When the bucket was reset, or the deletion of the type began, in Unix milliseconds.
    removed_ms: Option<u64>,
    change: PropsChange,
}

impl CommittedProps {
    fn read(set: &PropertySet) -> Self {
        let json: Value = serde_json::from_slice(&set.properties).unwrap_or_default();
        let n_val = |name: &str| json[name].as_u64().and_then(|n| u8::try_from(n).ok());
        let common = Self {
            active: json["active"].as_bool().unwrap_or(false),
            least_n_val: n_val("least_n_val"),
            most_n_val: n_val("most_n_val"),
            is_copied: json["is_copied"].as_bool().unwrap_or(false),
            are_rows_raised: json["are_rows_raised"].as_bool().unwrap_or(false),
            moving: StoredMove::read(&json),
            removed_ms: json["removed_ms"].as_u64(),
            change: PropsChange::kept(&json["props"]).without(&[PLACEMENT]),
        };
        common.read_placement(&json)
    }

    fn write(&self, n_val: u8) -> PropertySet {
        let Self { active, least_n_val, most_n_val, is_copied, are_rows_raised, moving, removed_ms, change } =
            self;
        let mut json =
            json!({ "active": active, "least_n_val": least_n_val, "props": change.stored().to_json() });
        if *is_copied {
            json["is_copied"] = true.into();
        }
        if *are_rows_raised {
            json["are_rows_raised"] = true.into();
        }
        if let Some(moving) = moving {
            moving.write(&mut json);
        }
        if let Some(most) = most_n_val {
            json["most_n_val"] = (*most).into();
        }
        if let Some(removed_ms) = removed_ms {
            json["removed_ms"] = (*removed_ms).into();
        }
        self.write_placement(&mut json);
        PropertySet::new(n_val, json.to_string().into_bytes())
    }

    /// Returns the state after a change that turns the properties `before` into `after`.
    fn changed(&self, change: PropsChange, [before, after]: [&Props; 2]) -> Self {
        let least = self.least_n_val.unwrap_or(before.n_val).min(after.n_val);
        let most = self.most_n_val.unwrap_or(before.n_val).max(after.n_val);
        let is_copied = self.is_copied && self.names_n_val() && change.names().any(|name| name == N_VAL);
        Self {
            active: self.active,
            least_n_val: Some(least),
            most_n_val: (most > after.n_val).then_some(most),
            is_copied,
            change,
            ..Self::default()
        }
    }

    fn names_n_val(&self) -> bool {
        self.change.names().any(|name| name == N_VAL)
    }
}

/// All types, decoded.
#[derive(Debug)]
struct Types {
    source: PropertySets,
    replicas: Option<u8>,
    /// Some active types have a placement, but can't be used until the cluster state format is raised.
    awaits_format: bool,
    types: BTreeMap<Bytes, Kind>,
    buckets: BTreeMap<Bucket, (Arc<Props>, ReplicaCountRange)>,
    moves: Vec<ReplicaMove>,
}

#[derive(Debug, Clone)]
struct Kind {
    active: bool,
    /// The type is being deleted. It still counts as active for listings, but its buckets are unknown.
    is_closed: bool,
    props: Arc<Props>,
    written: ReplicaCountRange,
}

impl Kind {
    /// Decodes a type, or with its type's move a bucket that inherits its `n_val`.
    fn read(
        decided: &CommittedProps,
        base: &Props,
        inherited: Option<NValMove>,
        replicas: Option<u8>,
    ) -> Self {
        let replicas = replicas.unwrap_or(u8::MAX);
        let mut props = decided.change.on(base);
        // A consistent type's majorities must not change when the cluster's replica count is raised.
        if !props.is_consistent() {
            props.n_val = props.n_val.min(replicas);
        }

        let inherited_n_vals = inherited.map_or(0, |it| it.n_vals);
        let own =
            decided.moving.map(|it| NValMove { n_vals: it.quorums.n_vals | inherited_n_vals, ..it.quorums });
        let moving = own.or(inherited).map(|it| it.fitted(replicas).with(props.n_val));
        props.set_n_val_move(moving);

        let read_n_val = moving.map_or(props.n_val, |it| it.from);
        let least = decided.least_n_val.unwrap_or(read_n_val).min(read_n_val);
        let most = decided.most_n_val.map_or(props.n_val, |most| most.min(replicas));
        let most = moving.map_or(most, |it| most.max(it.greatest()));
        let inherits_surplus = base.has_surplus_replicas() && !decided.names_n_val();
        props.set_surplus_replicas(most > read_n_val || inherits_surplus);

        let is_closed = decided.removed_ms.is_some();
        Self {
            active: decided.active || is_closed,
            is_closed,
            props: Arc::new(props),
            written: ReplicaCountRange { least, most },
        }
    }

    /// Decodes a bucket of this type.
    fn bucket(&self, decided: CommittedProps, replicas: Option<u8>) -> Self {
        let decided = decided.without_placement().inheriting_consistency(&self.props);
        let inherited = self.props.n_val_move().filter(|_| !decided.names_n_val());
        let mut own = Self::read(&decided, &self.props, inherited, replicas);

        let stands_alone = decided.moving.is_some() || decided.is_copied && decided.names_n_val();
        if !stands_alone {
            own.written.least = own.written.least.min(self.written.least);
        }
        own
    }
}

impl Types {
    fn read(source: PropertySets, replicas: Option<u8>, default_type: &Props, may_place: bool) -> Self {
        let mut types = BTreeMap::new();
        let mut buckets = BTreeMap::new();
        let kind = |decided: &CommittedProps, base: &Props| Kind::read(decided, base, None, replicas);
        let default = kind(&CommittedProps { active: true, ..CommittedProps::default() }, default_type);
        types.insert(Bytes::from_static(DEFAULT_TYPE), default);
        // Buckets sort before types in the catalog but inherit from them, so types take a pass of their own.
        let decided = || source.iter().map(|(name, set)| (Name::read(name), CommittedProps::read(set)));
        let mut awaits_format = false;
        for (name, decided) in decided() {
            let Some(Name::Type(name)) = name else { continue };
            let is_default = name == DEFAULT_TYPE;
            let base = if is_default { default_type } else { &Props::default() };
            let decided = if is_default { decided.without_placement() } else { decided };
            let is_withheld = decided.active && decided.is_placed() && !may_place;
            awaits_format |= is_withheld;
            let decided = CommittedProps { active: decided.active && !is_withheld || is_default, ..decided };
            let mut of_type = kind(&decided, base);
            // A draft shows the `n_val` to which its activation would raise the cluster.
            if !of_type.active && replicas >= Some(replicas::RAISABLE_REPLICAS_MIN) {
                of_type.props = Arc::new(decided.change.on(base));
            }
            types.insert(name, of_type);
        }
        for (name, decided) in decided() {
            let Some(Name::Bucket(bucket)) = name else { continue };
            let Some(of_type) = types.get(bucket.kind()) else { continue };
            let own = of_type.bucket(decided, replicas);
            buckets.insert(bucket, (own.props, own.written));
        }
        let types = Self { source, replicas, awaits_format, types, buckets, moves: Vec::new() };
        Self { moves: moves::pending(&types), ..types }
    }

    fn is_of(&self, source: &PropertySets, replicas: Option<u8>) -> bool {
        self.source.is_same(source) && self.replicas == replicas
    }

    fn of_type(&self, kind: &[u8]) -> Result<&Kind, NameError> {
        let known = self.types.get(kind).filter(|kind| kind.active);
        known.ok_or_else(|| NameError::UnknownType(kind.to_vec()))
    }

    /// A bucket's effective properties, and the range of replica counts that its objects may have.
    fn of_bucket(&self, bucket: &Bucket) -> Result<(&Arc<Props>, ReplicaCountRange), NameError> {
        let of_type = self.of_type(bucket.kind())?;
        if of_type.is_closed {
            return Err(NameError::UnknownType(bucket.kind().to_vec()));
        }
        // Most clusters have no per-bucket properties.
        let own = if self.buckets.is_empty() { None } else { self.buckets.get(bucket) };
        Ok(own.map_or((&of_type.props, of_type.written), |(props, written)| (props, *written)))
    }

    /// The lowest replication factor across a type's buckets, and whether any of them keeps siblings.
    fn loosest_of_type(&self, kind: &[u8]) -> Result<(u8, bool), NameError> {
        let of_type = self.of_type(kind)?;
        let first = (of_type.written.least, of_type.props.keeps_siblings());
        let own = self.buckets.iter().filter(|(bucket, _)| bucket.kind() == kind);
        Ok(own.fold(first, |(least, keeps), (_, (props, own))| {
            (least.min(own.least), keeps || props.keeps_siblings())
        }))
    }
}

impl fmt::Debug for Buckets {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_struct("Buckets").field("default_type", &self.default_type).finish_non_exhaustive()
    }
}

impl Buckets {
    /// Creates a handle on this node.
    ///
    /// `default_type` gives the default type's properties until the cluster changes them, and must be the same on all
    /// nodes. Before a change is committed, `check` receives the resulting properties and the change. It returns those
    /// that the application can't support, such as unregistered hooks.
    #[must_use]
    pub fn new(
        cluster: &Cluster,
        mut default_type: Props,
        check: impl Fn(&Props, &PropsChange) -> Vec<InvalidProp> + Send + Sync + 'static,
    ) -> Self {
        // The default type is never consistent, and always places by key.
        default_type.others.remove(CONSISTENT);
        default_type.others.remove(PLACEMENT);
        Self {
            cluster: cluster.clone(),
            properties: cluster.properties_of(SERVICE).with_drafts(replicas::is_inactive_type),
            default_type: Arc::new(default_type),
            check: Arc::new(check),
            types: Known::default(),
        }
    }

    /// Returns a bucket's effective properties: its own over its type's, with `n_val` capped at the cluster's replica
    /// count.
    ///
    /// # Errors
    /// [`NameError::UnknownType`]: there is no such type, or it has not been activated.
    pub fn props(&self, bucket: &Bucket) -> Result<Arc<Props>, NameError> {
        Ok(self.known_types().of_bucket(bucket)?.0.clone())
    }

    /// Returns the properties of the bucket that a row belongs to; `None` if its key is malformed, or its type is unknown.
    #[must_use]
    pub fn props_of_row(&self, row: &[u8]) -> Option<Arc<Props>> {
        let [kind, name, _] = crate::parts(row)?;
        self.props(&Bucket::typed(Bytes::copy_from_slice(kind), Bytes::copy_from_slice(name)).ok()?).ok()
    }

    /// Returns a bucket's properties, and the lowest replication factor that its keys may have been written with. After
    /// `n_val` was raised, a read that finds nothing retries on those replicas: see
    /// [`Reads::of_core_before`](crate::Reads::of_core_before).
    ///
    /// # Errors
    /// As [`Buckets::props`].
    pub fn props_to_read(&self, bucket: &Bucket) -> Result<(Arc<Props>, u8), NameError> {
        let types = self.known_types();
        let (props, written) = types.of_bucket(bucket)?;
        Ok((props.clone(), written.least))
    }

    /// Returns the lowest replication factor that a bucket's keys may have been written with. Listings need it to cover
    /// every key.
    ///
    /// # Errors
    /// As [`Buckets::props`].
    pub fn least_n_val(&self, bucket: &Bucket) -> Result<u8, NameError> {
        Ok(self.known_types().of_bucket(bucket)?.1.least)
    }

    /// Returns the replication factors that a bucket's keys may have. There are several while `n_val` is changing.
    ///
    /// # Errors
    /// As [`Buckets::props`].
    pub fn written_n_vals(&self, bucket: &Bucket) -> Result<RangeInclusive<u8>, NameError> {
        let (_, ReplicaCountRange { least, most }) = self.known_types().of_bucket(bucket)?;
        Ok(least..=most)
    }

    /// Returns the lowest replication factor across all buckets of a type, and whether any of them keeps siblings. With
    /// siblings, an object can be live although its newest sibling is a tombstone.
    ///
    /// # Errors
    /// As [`Buckets::type_props`].
    pub fn loosest_of_type(&self, kind: &[u8]) -> Result<(u8, bool), NameError> {
        self.known_types().loosest_of_type(kind)
    }

    /// Returns a bucket type's properties, with `n_val` capped at the cluster's replica count. Buckets may override
    /// them: see [`Buckets::props`].
    ///
    /// # Errors
    /// [`NameError::UnknownType`]: there is no such type, or it has not been activated.
    pub fn type_props(&self, kind: &[u8]) -> Result<Arc<Props>, NameError> {
        Ok(self.known_types().of_type(kind)?.props.clone())
    }

    /// Returns all bucket types sorted by name, including inactive ones.
    #[must_use]
    pub fn types(&self) -> Vec<BucketType> {
        let types = self.known_types();
        let told = |(name, kind): (&Bytes, &Kind)| BucketType {
            name: name.clone(),
            active: kind.active && !kind.is_closed,
            props: Props::clone(&kind.props),
        };
        types.types.iter().map(told).collect()
    }

    /// Returns the buckets of active types that have properties of their own, in order, with their effective properties.
    #[must_use]
    pub fn with_own_props(&self) -> Vec<(Bucket, Arc<Props>)> {
        let types = self.known_types();
        let usable = types.buckets.iter().filter(|(bucket, _)| types.of_type(bucket.kind()).is_ok());
        usable.map(|(bucket, (props, _))| (bucket.clone(), props.clone())).collect()
    }

    /// Returns the lowest replication factor of each bucket type's rows. Types with the same factor are scanned
    /// together.
    #[doc(hidden)]
    #[must_use]
    pub fn least_slots(&self) -> BTreeMap<Bytes, u8> {
        let types = self.types().into_iter();
        types.filter_map(|kind| Some((kind.name.clone(), self.loosest_of_type(&kind.name).ok()?.0))).collect()
    }

    /// The fewest slots with which the rows of each active bucket type may have been written, and the same for each of its
    /// buckets for which that number differs.
    #[doc(hidden)]
    #[must_use]
    pub fn least_slots_by_bucket(&self) -> BTreeMap<Bytes, (u8, BTreeMap<Bytes, u8>)> {
        let known = self.known_types();
        let active = known.types.iter().filter(|(_, kind)| kind.active);
        let mut slots: BTreeMap<_, _> =
            active.map(|(name, kind)| (name.clone(), (kind.written.least, BTreeMap::new()))).collect();
        for (bucket, (_, written)) in &known.buckets {
            if let Some((_, buckets)) =
                slots.get_mut(bucket.kind()).filter(|(least, _)| *least != written.least)
            {
                buckets.insert(bucket.name().clone(), written.least);
            }
        }
        slots
    }

    /// Creates a bucket type with these properties over the defaults. Until it is [activated](Buckets::activate_type),
    /// it can't be used and can be recreated with other properties.
    ///
    /// A [consistent](Props::is_consistent) type, or one with a [placement](Props::placement), first excludes the releases
    /// that would take it for an ordinary one.
    ///
    /// # Errors
    /// [`PropsError`]. Nothing has changed, unless the error says that the outcome is unknown.
    pub async fn create_type(&self, kind: &[u8], change: &PropsChange) -> Result<(), PropsError> {
        check_type(kind)?;
        if kind == DEFAULT_TYPE || kind == b"any" {
            return Err(PropsError::Reserved(lossy(kind)));
        }
        let change = self.with_fixed_n_val(change);
        let props = change.on(&Props::default());
        self.allow(Phase::Create, &Props::default(), &props, &change)?;
        let created = CommittedProps { change, ..CommittedProps::default() };
        if created.is_placed() {
            self.prepare_placed_type(kind).await?;
        }
        if props.is_consistent() {
            self.prepare_consistent_type(kind).await?;
        }
        let to = |held: Option<&PropertySet>| match held.map(CommittedProps::read) {
            Some(CommittedProps { active: true, .. }) => Err(PropsError::Active(lossy(kind))),
            Some(CommittedProps { removed_ms: Some(_), .. }) => Err(removal::being_deleted(kind)),
            _ => Ok(Some(created.write(props.n_val))),
        };
        self.properties.change(&type_name(kind), to).await
    }

    /// Activates a bucket type, or cancels its deletion. It does nothing for the default type.
    ///
    /// This raises the cluster's replica count to the type's `n_val`, and a consistent type
    /// [enables registers](Cluster::enable_registers). Neither can be undone.
    ///
    /// # Errors
    /// [`PropsError`].
    pub async fn activate_type(&self, kind: &[u8]) -> Result<(), PropsError> {
        if kind == DEFAULT_TYPE {
            return Ok(());
        }
        if let Some(set) = self.properties.current().get(&type_name(kind)) {
            self.prepare_for_set(set).await?;
        }
        self.prepare_activation(kind).await?;
        let to = |held: Option<&PropertySet>| {
            let set = held.ok_or_else(|| NameError::UnknownType(kind.to_vec()))?;
            Ok::<_, PropsError>(Some(
                CommittedProps { active: true, removed_ms: None, ..CommittedProps::read(set) }
                    .write(set.n_val),
            ))
        };
        self.properties.change(&type_name(kind), to).await
    }

    /// Changes properties of an active bucket type. They take effect immediately in all its buckets that do not
    /// override them.
    ///
    /// # Errors
    /// [`PropsError`].
    pub async fn set_type_props(&self, kind: &[u8], change: &PropsChange) -> Result<(), PropsError> {
        self.change_type(kind, |held| held.and(change)).await
    }

    /// Resets an active bucket type to the defaults, except for properties that were fixed at its creation.
    ///
    /// # Errors
    /// [`PropsError`].
    pub async fn reset_type_props(&self, kind: &[u8]) -> Result<(), PropsError> {
        let fixed = |held: &PropsChange| match held.on(&Props::default()).is_consistent() {
            true => held.only(&FIXED_IF_CONSISTENT),
            false => held.only(&FIXED),
        };
        self.change_type(kind, fixed).await
    }

    async fn change_type(
        &self,
        kind: &[u8],
        to: impl Fn(&PropsChange) -> PropsChange,
    ) -> Result<(), PropsError> {
        let is_default = kind == DEFAULT_TYPE;
        let base = if is_default { Props::clone(&self.default_type) } else { Props::default() };
        let to = |held: Option<&PropertySet>| {
            let decided = held.map(CommittedProps::read).or(is_default.then(CommittedProps::default));
            let decided = decided.ok_or_else(|| NameError::UnknownType(kind.to_vec()))?;
            if !decided.active && !is_default {
                return Err(PropsError::Inactive(lossy(kind)));
            }
            let change = to(&decided.change);
            let (before, after) = (decided.change.on(&base), change.on(&base));
            self.allow(Phase::Update, &before, &after, &change)?;

            let next = decided.changed(change, [&before, &after]);
            let in_effect = Kind::read(&decided, &base, None, self.cluster.replicas());
            Ok(Some(self.with_move([&decided, &next], &in_effect, after.n_val, None).write(after.n_val)))
        };
        self.properties.change(&type_name(kind), to).await
    }

    /// Sets properties of one bucket. They override its type's, and are merged with those that it already has.
    ///
    /// # Errors
    /// [`PropsError`].
    pub async fn set_bucket_props(&self, bucket: &Bucket, change: &PropsChange) -> Result<(), PropsError> {
        let to = |held: Option<&PropertySet>| {
            let types = self.known_types();
            types.of_bucket(bucket)?;
            let kind = types.of_type(bucket.kind())?;
            let of_type = &kind.props;
            let decided = held.map(CommittedProps::read).unwrap_or_default();
            let change = decided.change.and(change);
            let (before, after) = (decided.change.on(of_type), change.on(of_type));
            self.allow(Phase::Update, &before, &after, &change)?;
            let change = change.without(&[PLACEMENT]);
            if change.stored().is_empty() && held.is_none() {
                return Ok(None);
            }

            let next = decided.changed(change, [&before, &after]);
            let in_effect = kind.bucket(decided.clone(), types.replicas);
            let next = self.with_move([&decided, &next], &in_effect, after.n_val, Some(kind));
            Ok::<_, PropsError>(Some(next.write(after.n_val)))
        };
        self.properties.change(&bucket_name(bucket), to).await
    }

    /// The current types, decoded at most once per change.
    fn known_types(&self) -> Arc<Types> {
        let source = self.properties.current();
        // `None` if the node is not ready. The request that follows reports that.
        let replicas = self.cluster.replicas();
        let is_current =
            |known: &Types| known.is_of(&source, replicas) && !(known.awaits_format && self.may_place());
        if let Some(known) = self.types.get(is_current) {
            return known;
        }
        self.types.set(Types::read(source, replicas, &self.default_type, self.may_place()))
    }

    fn allow(
        &self,
        phase: Phase,
        before: &Props,
        after: &Props,
        change: &PropsChange,
    ) -> Result<(), PropsError> {
        let mut wrong = check(phase, before, after);
        wrong.extend((self.check)(after, change));
        if wrong.is_empty() { Ok(()) } else { Err(PropsError::Invalid(wrong)) }
    }
}

impl PropsChange {
    /// Sets these properties on the default type of a cluster that this node bootstraps. A joining node uses the
    /// cluster's instead.
    ///
    /// # Errors
    /// [`PropsError::Invalid`].
    pub fn found_with(&self, config: &mut NodeConfig) -> Result<(), PropsError> {
        let Origin::Found(founding) = &mut config.origin else { return Ok(()) };
        if self.stored().is_empty() && self.placement() == Props::default().placement() {
            return Ok(());
        }
        let props = self.on(&Props::default());
        let wrong = check(Phase::Update, &Props::default(), &props);
        if !wrong.is_empty() {
            return Err(PropsError::Invalid(wrong));
        }
        if self.names().any(|name| name == N_VAL) {
            founding.replicas = founding.replicas.max(props.n_val);
        }
        let decided = CommittedProps {
            active: true,
            least_n_val: Some(props.n_val),
            change: self.clone(),
            ..CommittedProps::default()
        };
        config.found_with_of(SERVICE, &type_name(DEFAULT_TYPE), decided.write(props.n_val));
        Ok(())
    }
}

fn lossy(name: &[u8]) -> String {
    String::from_utf8_lossy(name).into_owned()
}
