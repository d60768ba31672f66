//! The items of core's layers that are public only for the layers above, and so are not part of the API.
//!
//! Such an item is hidden, or no documented path leads to it or to its type.

use std::collections::BTreeSet;
use syn::{Attribute, Ident, Item};

/// How a line of a layer is documented.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Place {
    Shown,
    /// Another module may still export the item.
    InHiddenModule,
    Hidden,
}

impl Place {
    /// Returns the place of an item and its contents.
    pub(super) fn within(self, item: &Item) -> Self {
        let attributes = match item {
            Item::Mod(module) if self.of_item(&module.attrs) == Self::Hidden => return Self::InHiddenModule,
            Item::Const(item) => &item.attrs,
            Item::Enum(item) => &item.attrs,
            Item::Fn(item) => &item.attrs,
            Item::Static(item) => &item.attrs,
            Item::Struct(item) => &item.attrs,
            Item::Trait(item) => &item.attrs,
            Item::Type(item) => &item.attrs,
            Item::Use(item) => &item.attrs,
            _ => return self,
        };
        self.of_item(attributes)
    }

    pub(super) fn of_item(self, attributes: &[Attribute]) -> Self {
        let hides = |attribute: &Attribute| {
            attribute.path().is_ident("doc")
                && attribute.parse_args::<Ident>().is_ok_and(|word| word == "hidden")
        };
        if attributes.iter().any(hides) { Self::Hidden } else { self }
    }
}

#[derive(Default)]
pub(super) struct InternalItems {
    /// The lines that are part of the API in any case.
    public: BTreeSet<String>,
    /// The lines that are part of it if a program can name their subject.
    conditional: BTreeSet<String>,
    /// The last segments of core's documented paths.
    exported: BTreeSet<String>,
}

impl InternalItems {
    /// Records a line of the listing. `place` is `None` outside the layers.
    pub(super) fn record(&mut self, line: &str, place: Option<Place>) {
        let path = line.strip_prefix("core: use ").or_else(|| line.strip_prefix("core: mod "));
        match (place, path) {
            (None | Some(Place::Shown), Some(path)) => {
                self.exported.extend(path.rsplit("::").next().map(str::to_owned));
                self.public.insert(line.to_owned());
            }
            (None, None) => _ = self.public.insert(line.to_owned()),
            (Some(Place::Hidden), _) | (Some(Place::InHiddenModule), Some(_)) => {}
            (Some(_), None) => _ = self.conditional.insert(line.to_owned()),
        }
    }

    pub(super) fn contains(&self, line: &str) -> bool {
        let is_exported = self.conditional.contains(line) && self.exported.contains(subject_of(line));
        !self.public.contains(line) && !is_exported
    }
}

/// Returns the name of the type that a line concerns, or else that of its item.
fn subject_of(line: &str) -> &str {
    let rest = match line.strip_prefix("core: impl ") {
        Some(implementation) => implementation.rsplit(' ').next(),
        None => line.splitn(3, ' ').nth(2),
    };
    let is_end = |letter: char| !letter.is_alphanumeric() && letter != '_';
    rest.and_then(|rest| rest.split(is_end).next()).unwrap_or_default()
}
