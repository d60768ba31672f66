//! Renamed types and modules. A released item may have the new name, if the old one remains as an alias.

use super::is_public;
use std::collections::BTreeSet;
use syn::{Item, Type, UseTree};

/// Pairs of an old and a new name.
#[derive(Default)]
pub(super) struct Renames(BTreeSet<(String, String)>);

impl Renames {
    /// Records an item if it is `pub use New as Old` or a deprecated `pub type Old = New`.
    pub(super) fn record(&mut self, item: &Item) {
        match item {
            Item::Use(alias) if is_public(&alias.vis) => {
                if let UseTree::Rename(names) = &alias.tree {
                    self.0.insert((names.rename.to_string(), names.ident.to_string()));
                }
            }
            Item::Type(alias) if is_public(&alias.vis) => {
                if alias.attrs.iter().any(|attribute| attribute.path().is_ident("deprecated"))
                    && let Type::Path(target) = &*alias.ty
                    && let Some(new) = target.path.segments.last()
                {
                    self.0.insert((alias.ident.to_string(), new.ident.to_string()));
                }
            }
            _ => {}
        }
    }

    /// Returns a line of the lock with each combination of old and new names. The last name of an exported path must stay.
    pub(super) fn spellings(&self, line: &str) -> Vec<String> {
        let exported_name = line.rfind([' ', ':']).filter(|_| line.contains(": use "));
        let (renamable, fixed) = line.split_at(exported_name.unwrap_or(line.len()));

        let mut spellings = vec![renamable.to_owned()];
        for (old, new) in self.0.iter().filter(|(old, _)| renamable.contains(old)) {
            let renamed: Vec<String> = spellings.iter().map(|text| replace_name(text, old, new)).collect();
            spellings.extend(renamed);
        }
        spellings.into_iter().map(|text| text + fixed).collect()
    }
}

fn replace_name(text: &str, old: &str, new: &str) -> String {
    let is_separator = |letter: char| !letter.is_alphanumeric() && letter != '_';
    let replace = |word: &str| {
        if word.trim_end_matches(is_separator) == old { word.replace(old, new) } else { word.to_owned() }
    };
    text.split_inclusive(is_separator).map(replace).collect()
}
