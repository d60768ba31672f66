//! The CRDT vnode: it coordinates updates and serves listings for one partition. Core handles reads.
//!
//! Increments are not idempotent, and rows record no request ids: after a coordinator is lost, a retry must not be reported
//! as done while only some replicas have the update. Core answers a retry from the coordinator's memory, or with "unknown".

use crate::{
    command::{
        CounterUpdate, List, MergeBackup, Restore, RestoreReply, Update, UpdateRefusal, Updated, What, Whole,
    },
    facts::{self, Delta, Draft, Facts, Splice, folding, resets::totals},
    kinds::{assign, count, observe},
    limits,
};
use rondel_buckets::{key_term, keys_field, parts};
use rondel_core::{
    causal::{Dot, Entries},
    proto::{
        Msg,
        id::{Actor, Hlc, Position},
    },
    ring::Partition,
    vnode::{
        BoxError, Ctx, DeltaState, Digest, Handle, Index, Merged, Refusal, Registry, Scan, Settled, State,
        StoredItem, Vnode,
    },
};
use std::collections::BTreeSet;

/// The first version of `ENTRIES` that includes the key index.
pub(crate) const KEYS_SINCE: u32 = 3;

/// A sum can't be split into the shares that a context covers and the others.
const CONTEXT_TOO_OLD: &str =
    "the context is too old to remove this counter: read the value again, and pass the new context";

/// The vnode of the CRDT service.
#[derive(Debug)]
pub struct DtVnode;

impl State for DtVnode {
    type Item = Facts;
    const ENTRIES: u32 = 3;
    const FOLDS: bool = true;

    fn merge(held: &Msg<Facts>, incoming: &Msg<Facts>) -> Merged<Facts> {
        facts::merge(held, incoming)
    }

    fn digest(key: &[u8], item: &Msg<Facts>) -> Digest {
        facts::digest(key, item)
    }

    fn issued(item: &Msg<Facts>, actor: Actor) -> u64 {
        (**item).issued(actor)
    }

    fn entries(row: &[u8], item: &Msg<Facts>, out: &mut Index) {
        if let Some([kind, bucket, key]) = parts(row).filter(|_| !item.facts.is_empty()) {
            out.add(&keys_field(kind), &key_term(bucket, key));
        }
        if says_nothing(item) || facts::is_long(item) {
            out.settles_after(0);
        }
    }

    fn has_same_entries(held: &Msg<Facts>, new: &Msg<Facts>) -> bool {
        let is_plain = |item: &Msg<Facts>| !item.facts.is_empty() && !facts::is_long(item);
        is_plain(held) && is_plain(new)
    }

    fn family(key: &[u8]) -> usize {
        rondel_buckets::bucket_bytes(key)
    }

    fn settled(item: &Msg<Facts>, _: u64) -> Settled<Facts> {
        if says_nothing(item) {
            return Settled::Nothing;
        }
        facts::forget(item, &facts::history(item)).map_or(Settled::Same, Settled::Less)
    }

    fn history(item: &Msg<Facts>) -> Vec<Dot> {
        facts::history(item).into_iter().chain(folding::plan_tokens(item)).collect()
    }

    fn fold_proposals(item: &Msg<Facts>) -> Vec<Dot> {
        folding::proposals(item)
    }

    fn is_folded_since(current: &Msg<Facts>, old: &Msg<Facts>) -> bool {
        folding::is_folded_since(current, old)
    }

    fn forget(item: &Msg<Facts>, history: &[Dot]) -> Option<Facts> {
        match folding::advance(item, history) {
            Some(advanced) => facts::forget(&Msg::new(&advanced), history).or(Some(advanced)),
            None => facts::forget(item, history),
        }
    }
}

impl DeltaState for DtVnode {
    type Delta = Delta;

    fn diff(old: &Msg<Facts>, new: &Msg<Facts>, bytes_max: usize) -> Option<Delta> {
        facts::diff(old, new, bytes_max)
    }

    fn join(held: &Msg<Facts>, deltas: &[Msg<Delta>]) -> Msg<Facts> {
        facts::join(held, deltas)
    }

    fn issued_in(delta: &Msg<Delta>, actor: Actor) -> u64 {
        delta.issued(actor)
    }
}

/// Whether only the version vector remains, so that the row is a tombstone.
fn says_nothing(item: &Msg<Facts>) -> bool {
    item.facts.is_empty() && !item.awaits_updates()
}

impl Vnode for DtVnode {
    const NAME: &'static str = "datatypes";
    const N_VALS_DECLARED_BY: Option<&'static str> = Some(rondel_buckets::SERVICE);
    type Config = ();

    fn open((): &(), _: Partition) -> Result<Self, BoxError> {
        Ok(Self)
    }

    fn messages(on: &mut Registry<Self>) {
        on.on::<Update>().scan::<List>().scan::<Whole>().on::<Restore>().on::<MergeBackup>();
        on.on::<CounterUpdate>().deltas();
    }

    fn position(key: &[u8]) -> Position {
        rondel_buckets::position(key)
    }
}

/// What the removal of a counter takes away.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum CounterRemovals {
    /// The shares that it has seen. One that its actor has continued meanwhile stays whole.
    Shares,
    /// The amounts that it has seen: see [`resets`](crate::facts::resets).
    Amounts,
}

impl Handle<Update> for DtVnode {
    fn handle(&mut self, update: &Msg<Update>, ctx: &mut Ctx<'_, Facts>) -> Result<Updated, Refusal> {
        coordinate(update.to_owned(), CounterRemovals::Shares, ctx)
    }
}

impl Handle<CounterUpdate> for DtVnode {
    fn handle(&mut self, update: &Msg<CounterUpdate>, ctx: &mut Ctx<'_, Facts>) -> Result<Updated, Refusal> {
        coordinate(update.to_owned().update, CounterRemovals::Amounts, ctx)
    }
}

fn coordinate(
    update: Update,
    removals: CounterRemovals,
    ctx: &mut Ctx<'_, Facts>,
) -> Result<Updated, Refusal> {
    let held = match ctx.held() {
        StoredItem::Absent => Msg::new(&Facts::default()),
        StoredItem::Item(item) => item,
        StoredItem::Unreadable => return Err(Refusal::Unreadable),
    };
    if let Some(seen) = &update.seen {
        limits::check_actors(&Splice::new(&held, Vec::new()).selection(), seen).map_err(Refusal::Because)?;
        if update.counter_removals().into_iter().any(|place| held.splits_sum(seen, place)) {
            return Err(Refusal::Because(CONTEXT_TOO_OLD.into()));
        }
    }

    let dot = ctx.dot()?;
    match changed_in_place(&held, update, dot, removals, |seen| ctx.hlc(seen)) {
        Ok((facts, return_value)) => {
            ctx.put_archived(&facts);
            Ok(if return_value { Updated::Facts(facts.to_owned()) } else { Updated::Done })
        }
        Err(refusal) => Ok(Updated::Refused(refusal)),
    }
}

/// Applies an update. Returns the new facts, and whether the client asked for them.
pub(crate) fn changed(
    held: Facts,
    update: Update,
    dot: Dot,
    later_than: impl FnMut(Hlc) -> Hlc,
) -> Result<(Facts, bool), UpdateRefusal> {
    changed_part(held, 0, update, dot, CounterRemovals::Shares, later_than)
}

/// As [`changed`], for an encoded value. It decodes only the facts at the paths that the update names.
pub(crate) fn changed_in_place(
    held: &Msg<Facts>,
    update: Update,
    dot: Dot,
    counter_removals: CounterRemovals,
    later_than: impl FnMut(Hlc) -> Hlc,
) -> Result<(Msg<Facts>, bool), UpdateRefusal> {
    let removed = update.removals.iter().map(|removal| held.indexes_of(&removal.place, true));
    let has_subtree = |what: &What| matches!(what, What::Assign(_) | What::Count(_));
    let stated = update.steps.iter().map(|step| held.indexes_of(&step.place, has_subtree(&step.what)));
    let splice = Splice::new(held, removed.chain(stated).collect());

    let (part, return_value) =
        changed_part(splice.selection(), splice.other_bytes(), update, dot, counter_removals, later_than)?;
    Ok((splice.replace(part), return_value))
}

/// Applies an update to the part of a value that it concerns. The value's other facts take `other_bytes`.
fn changed_part(
    held: Facts,
    other_bytes: usize,
    update: Update,
    dot: Dot,
    counter_removals: CounterRemovals,
    mut later_than: impl FnMut(Hlc) -> Hlc,
) -> Result<(Facts, bool), UpdateRefusal> {
    let Update { mut seen, removals, steps, precision, return_value, bytes_max } = update;
    let seen_totals = seen.as_mut().map(totals::take).unwrap_or_default();
    let is_blind = seen.is_none();
    let bytes_before = held.bytes() + other_bytes;
    let known = seen.as_ref().map_or(0, |seen| seen.get(dot.actor));
    if known.max(held.issued(dot.actor)) >= dot.counter {
        return Err(UpdateRefusal::ContextAhead);
    }
    let mut draft = Draft::new(held, dot, seen);
    if counter_removals == CounterRemovals::Amounts {
        draft.keep_resets(seen_totals);
    }
    let assignments = steps.iter().filter(|step| matches!(step.what, What::Assign(_))).count();
    let deferred_bytes = draft.deferred_bytes(removals.len() + assignments);
    if deferred_bytes > bytes_max.max(bytes_before as u64) {
        return Err(UpdateRefusal::TooLarge(deferred_bytes));
    }
    // A removal takes time for every fact below its path, so a repeated one is skipped.
    let mut removed = BTreeSet::new();
    for removal in &removals {
        if is_blind && removal.must_exist && !draft.knows(&removal.place) {
            return Err(UpdateRefusal::NotPresent(removal.place.clone()));
        }
        if removed.insert(&removal.place) {
            draft.remove(&removal.place);
        }
    }
    for step in steps {
        match step.what {
            What::Presence => draft.state(step.place, None),
            What::Count(by) => count(&mut draft, step.place, by).map_err(|_| UpdateRefusal::Full)?,
            What::Assign(text) => assign(&mut draft, step.place, text, &mut later_than),
            What::Observe(hashes) => observe(&mut draft, step.place, &hashes, precision),
        }
    }
    let facts = draft.finish();
    let bytes = facts.bytes() + other_bytes;
    // A value that is too large already may become smaller.
    if bytes as u64 > bytes_max && bytes > bytes_before {
        return Err(UpdateRefusal::TooLarge(bytes as u64));
    }
    Ok((facts, return_value))
}

impl Handle<Restore> for DtVnode {
    fn handle(&mut self, restore: &Msg<Restore>, ctx: &mut Ctx<'_, Facts>) -> Result<RestoreReply, Refusal> {
        let held = match ctx.held() {
            StoredItem::Absent => Facts::default(),
            StoredItem::Item(item) => item.to_owned(),
            StoredItem::Unreadable => return Err(Refusal::Unreadable),
        };
        let Restore { seen, facts, replace } = restore.to_owned();
        // Use a new dot: replicas may have recorded the old ones as removed.
        let dot = facts::restoring(&facts, &seen);
        if held.vector.covers(dot) {
            // Already applied, perhaps by another replica. Put it again so that it reaches all replicas.
            ctx.put(&held);
            return Ok(RestoreReply::Done);
        }
        // Without `replace`, the quorum had no value. So the facts that it has seen are removed, and this replica is stale.
        if !replace && held.facts.iter().any(|fact| !seen.covers(fact.dot)) {
            return Ok(RestoreReply::Stays);
        }
        let mut draft = Draft::new(held, dot, Some(seen));
        draft.remove(&[]);
        for (place, holds) in facts::at_once(&facts) {
            draft.state(place, holds);
        }
        ctx.put(&draft.finish());
        Ok(RestoreReply::Done)
    }
}

impl Handle<MergeBackup> for DtVnode {
    fn handle(
        &mut self,
        merge: &Msg<MergeBackup>,
        ctx: &mut Ctx<'_, Facts>,
    ) -> Result<RestoreReply, Refusal> {
        let MergeBackup { facts, replace } = merge.to_owned();
        let merged = match ctx.held() {
            StoredItem::Absent => facts,
            StoredItem::Unreadable => return Err(Refusal::Unreadable),
            StoredItem::Item(held)
                if !replace && !held.facts.is_empty() && !facts.vector.descends(&held.vector) =>
            {
                return Ok(RestoreReply::Stays);
            }
            StoredItem::Item(held) => match facts::merge(&held, &Msg::new(&facts)) {
                Merged::Held => held.to_owned(),
                Merged::Incoming => facts,
                Merged::Both(both) => both,
            },
        };
        // An unchanged value is put too: an earlier attempt may have reached this replica alone.
        ctx.put(&merged);
        Ok(RestoreReply::Done)
    }
}

impl Scan<DtVnode> for Whole {
    fn row(query: &Msg<Self>, _: &[u8], item: &Msg<Facts>) -> Option<Facts> {
        (query.with_removed || !item.facts.is_empty()).then(|| item.to_owned())
    }
}

impl Scan<DtVnode> for List {
    fn row(query: &Msg<Self>, key: &[u8], item: &Msg<Facts>) -> Option<()> {
        (key.starts_with(&query.prefix) && !item.facts.is_empty()).then_some(())
    }
}
