//! CRDTs embedded in an application's table, as a [`Facts`] field of its entry type.

use crate::{
    client::{UpdateError, VALUE_BYTES_MAX},
    command::Update,
    context::Context,
    facts::{At, FactPlace, Facts, merge},
    kinds::{Change, Kind, Value},
    vnode::changed,
};
use rondel_core::{
    causal::Dot,
    proto::{Msg, Wire},
    vnode::{Ctx, Merged, Refusal},
};

impl Facts {
    /// Returns the value of type `kind`, or `None` if there is none.
    #[must_use]
    pub fn value(&self, kind: Kind) -> Option<Value> {
        At::find(&Msg::new(self), &FactPlace::of(kind)).map(|at| Value::read(kind, at))
    }

    /// Returns the causal context that a change needs to remove parts of the current value.
    #[must_use]
    pub fn context(&self) -> Context {
        Context(self.vector.clone())
    }

    /// Changes a value within an update of the entry, creating the value if necessary. Removals apply to what the
    /// context `seen` covers or, without one, to what this replica holds. A removed counter keeps the whole share of a
    /// replica that has incremented it concurrently.
    ///
    /// # Errors
    /// [`Refusal`], with the text of an [`UpdateError`]. Nothing has changed.
    pub fn change<I: Wire>(
        &mut self,
        change: &Change,
        seen: Option<&Context>,
        ctx: &mut Ctx<'_, I>,
    ) -> Result<(), Refusal> {
        let seen = seen.map(|context| context.0.clone());
        let update = Update { bytes_max: VALUE_BYTES_MAX, ..Update::of(change, seen) };
        let dot = ctx.dot()?;
        let refused = |refusal| Refusal::Because(UpdateError::refused(refusal, VALUE_BYTES_MAX).to_string());
        (*self, _) = changed(self.clone(), update, dot, |seen| ctx.hlc(seen)).map_err(refused)?;
        Ok(())
    }

    /// Applies a change under a given dot, so that a test can build the history of many restarts.
    ///
    /// # Panics
    /// If the change is refused.
    #[doc(hidden)]
    pub fn change_as(&mut self, dot: Dot, change: &Change) {
        let update = Update { bytes_max: VALUE_BYTES_MAX, ..Update::of(change, None) };
        (*self, _) = changed(self.clone(), update, dot, |seen| seen).expect("the change is valid");
    }

    /// Merges another replica's facts into these. Call it from [`Entry::merge`](rondel_core::table::Entry::merge).
    pub fn merge(&mut self, other: Self) {
        match merge(&Msg::new(self), &Msg::new(&other)) {
            Merged::Held => {}
            Merged::Incoming => *self = other,
            Merged::Both(both) => *self = both,
        }
    }
}
