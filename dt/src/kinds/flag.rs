//! Enable-wins flags, implemented as a [set](super::set) with at most one element.
//!
//! As in the set, enabling wins over a concurrent disabling.
//!
//! Source: the set without tombstones \[ORSWOT\].

use crate::{
    command::Update,
    facts::{At, FactPlace},
};

pub(super) fn ask(on: bool, at: &FactPlace, update: &mut Update) {
    let element = at.element(b"");
    if on {
        update.state(&element);
    } else {
        // Disabling a disabled flag is not an error.
        update.remove(&element, false);
        update.state(at);
    }
}

/// Whether the flag is enabled.
pub(super) fn read(at: At<'_>) -> bool {
    at.below().next().is_some()
}
