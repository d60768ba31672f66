//! Bounds on the work and the memory that one change can cause (docs/reference/limits.md).
//!
//! They apply to changes only. A value that an earlier release stored beyond them stays readable, and can be deleted.

use crate::{
    client::{UpdateError, VALUE_BYTES_MAX},
    facts::{Facts, resets::is_totals, seen_by},
    kinds::Change,
};
use bytes::Bytes;
use rondel_core::{
    causal::{Entries, VersionVector},
    request::RequestError,
};

/// The deepest nesting of maps. Protocol Buffers parsers stop at 100 levels of messages, and an update takes two per map.
const MAP_DEPTH_MAX: usize = 32;
/// A context may not bring a value's actors beyond this. Only node restarts add actors to a genuine context.
const ACTORS_MAX: usize = 4_096;
/// The maximum overhead of a path step: a tag and a length.
const STEP_BYTES: usize = 5;

/// Returns the total size of all paths in a change. Each path repeats the names of its enclosing fields, so a small
/// change can expand greatly.
///
/// # Errors
/// The maps are nested too deeply, or the paths exceed the size limit of a value.
pub(crate) fn expanded_bytes(change: &Change) -> Result<u64, UpdateError> {
    let Some(bytes) = expand(change, 0, MAP_DEPTH_MAX) else {
        let why = format!("maps are nested at most {MAP_DEPTH_MAX} levels deep: flatten the value");
        return Err(RequestError::Refused(why).into());
    };
    if bytes > VALUE_BYTES_MAX {
        return Err(UpdateError::TooLarge { bytes, max: VALUE_BYTES_MAX });
    }
    Ok(bytes)
}

/// `None` if the change has more than `levels_left` levels of maps.
fn expand(change: &Change, place_bytes: u64, levels_left: usize) -> Option<u64> {
    let below = |name: &Bytes| place_bytes.saturating_add((STEP_BYTES + name.len()) as u64);
    let contents = match change {
        Change::Counter(_) | Change::Flag(_) | Change::Hll(_) => 0,
        Change::Register(text) => text.len() as u64,
        Change::Set { add, remove } => add.iter().chain(remove).map(below).fold(0, u64::saturating_add),
        Change::Gset(add) => add.iter().map(below).fold(0, u64::saturating_add),
        Change::Map(map) => {
            let levels_left = levels_left.checked_sub(1)?;
            let removed = map.remove.iter().map(|field| below(&field.name)).fold(0, u64::saturating_add);
            map.update.iter().try_fold(removed, |sum, (name, change)| {
                Some(sum.saturating_add(expand(change, below(name), levels_left)?))
            })?
        }
    };
    Some(place_bytes.saturating_add(contents))
}

/// Refuses a context that would bring the value beyond [`ACTORS_MAX`] actors. One that adds no actor always passes.
pub(crate) fn check_actors(held: &Facts, context: &VersionVector) -> Result<(), String> {
    if held.vector.descends(context) {
        return Ok(());
    }
    let known = seen_by(held);
    let added = context.iter().filter(|(actor, _)| known.get(*actor) == 0 && !is_totals(*actor)).count();
    let actors = known.iter().filter(|(actor, _)| !is_totals(*actor)).count();
    if added > 0 && actors + added > ACTORS_MAX {
        return Err(format!(
            "the context would give the value more than {ACTORS_MAX} actors: pass the context from a read unchanged"
        ));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        command::{Update, UpdateRefusal},
        kinds::{Kind, MapChange},
        vnode::changed,
    };
    use rondel_core::causal::{Actor, Dot, Incarnation};

    fn actor(birth: u64) -> Actor {
        Actor { incarnation: Incarnation(1), birth }
    }

    fn vector(actors: std::ops::Range<u64>) -> VersionVector {
        actors.map(|birth| (actor(birth), 1)).collect()
    }

    fn elements(count: usize) -> impl Iterator<Item = Bytes> {
        (0..count).map(|number| number.to_string().into())
    }

    #[test]
    fn maps_are_nested_32_levels_deep_and_no_deeper() {
        let nested = |levels| {
            let innermost = MapChange::new().count("n", 1);
            Change::Map((1..levels).fold(innermost, |inner, _| MapChange::new().within("m", inner)))
        };
        assert!(expanded_bytes(&nested(32)).is_ok());
        assert!(expanded_bytes(&nested(33)).unwrap_err().to_string().contains("32 levels"));
    }

    #[test]
    fn a_field_name_counts_once_for_each_element_below_it() {
        let change = |count| Change::Map(MapChange::new().add(vec![b'x'; 1 << 20], elements(count)));
        assert!(expanded_bytes(&change(40)).is_ok());
        assert!(matches!(expanded_bytes(&change(50)), Err(UpdateError::TooLarge { .. })));
    }

    #[test]
    fn a_context_adds_actors_only_up_to_the_limit() {
        let held = |actors| Facts { vector: vector(0..actors), ..Facts::default() };
        assert_eq!(check_actors(&held(4_000), &vector(0..4_096)), Ok(()));
        assert!(check_actors(&held(4_000), &vector(4_000..4_097)).unwrap_err().contains("4096 actors"));
        let ahead = [(actor(7), 9)].into_iter().collect();
        assert_eq!(
            check_actors(&held(5_000), &ahead),
            Ok(()),
            "a value beyond the limit can still be changed"
        );
    }

    #[test]
    fn removals_with_a_context_that_is_ahead_are_refused_before_it_is_copied_for_each() {
        let change = Change::Set { add: Vec::new(), remove: elements(200_000).collect() };
        let update = Update { bytes_max: VALUE_BYTES_MAX, ..Update::of(&change, Some(vector(1..4_000))) };
        let outcome = changed(Facts::default(), update, Dot { actor: actor(0), counter: 1 }, |seen| seen);
        assert!(matches!(outcome, Err(UpdateRefusal::TooLarge(_))));
    }

    #[test]
    fn a_field_that_is_removed_many_times_is_searched_once() {
        let apply = |held, change: MapChange, counter| {
            let update = Update::of(&Change::Map(change), None);
            changed(held, update, Dot { actor: actor(0), counter }, |seen| seen).unwrap().0
        };
        let full = apply(Facts::default(), MapChange::new().add("s", elements(200_000)), 1);
        let removals = (0..200_000).fold(MapChange::new(), |change, _| change.remove("s", Kind::Set));
        assert_eq!(apply(full, removals, 2).facts.len(), 1);
    }
}
