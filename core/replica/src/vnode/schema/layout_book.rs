//! The record of the schema versions in a data directory, which gives the version number in each row its meaning.

use super::layouts::ItemLayouts;
use rondel_proto::wire;

/// A data directory's record of the schema versions of its rows.
#[wire(crate = rondel_proto, released = none)]
#[derive(PartialEq, Eq, Default)]
pub struct LayoutBook {
    pub(super) services: Vec<ServiceLayouts>,
}

#[wire(crate = rondel_proto, released = none)]
#[derive(PartialEq, Eq)]
pub(super) struct ServiceLayouts {
    pub(super) name: String,
    /// The shape hashes of its schema versions, by version number.
    pub(super) shapes: Vec<u64>,
}

/// Replaces the shape of a version that no row uses any more.
pub(super) const GONE: u64 = 0;

/// Names the pseudo-service that lists the shapes of a service's values.
const VALUES_SUFFIX: &str = "\0values";

/// Additional schema state of a service. It is stored as a pseudo-service, because earlier releases ignore unknown
/// services.
#[derive(Clone, Copy)]
pub(super) struct Beside {
    /// The schema version of quarantined items that carry no version number.
    pub(super) aside: u64,
    /// The number and shape of the current version, if it was not yet committed when the node started. Rows can get it
    /// while the node runs, and only the cluster state tells the next start whether that has happened.
    pub(super) ahead: Option<(u64, u64)>,
}

impl Beside {
    fn name(service: &str) -> String {
        format!("{service}\0beside")
    }
}

impl LayoutBook {
    pub(super) fn beside(&self, service: &str) -> Option<Beside> {
        let name = Beside::name(service);
        let (aside, ahead) = self.services.iter().find(|entry| entry.name == name)?.shapes.split_first()?;
        let ahead = if let [number, shape] = ahead { Some((*number, *shape)) } else { None };
        Some(Beside { aside: *aside, ahead })
    }

    pub(super) fn set_beside(&mut self, service: &str, Beside { aside, ahead }: Beside) {
        let name = Beside::name(service);
        let mut shapes = vec![aside];
        shapes.extend(ahead.into_iter().flat_map(|(number, shape)| [number, shape]));
        self.set(name, shapes);
    }

    fn set(&mut self, name: String, shapes: Vec<u64>) {
        match self.services.iter_mut().find(|entry| entry.name == name) {
            Some(entry) => entry.shapes = shapes,
            None => self.services.push(ServiceLayouts { name, shapes }),
        }
    }

    /// Returns the shapes that the last program on this directory could read in a service's registers or tasks.
    pub fn value_shapes(&self, service: &str) -> Option<&[u64]> {
        let name = format!("{service}{VALUES_SUFFIX}");
        self.services.iter().find(|entry| entry.name == name).map(|entry| &entry.shapes[..])
    }

    pub fn set_value_shapes(&mut self, service: &str, shapes: Vec<u64>) {
        self.set(format!("{service}{VALUES_SUFFIX}"), shapes);
    }

    /// Records that all rows of a service have been migrated to the version in use. Returns whether the book changed.
    pub fn forget_others(&mut self, service: &str, layouts: &ItemLayouts) -> bool {
        let Some(entry) = self.services.iter_mut().find(|entry| entry.name == service) else { return false };
        // Keep the positions, so that the next committed version gets the number that the running program has for it.
        let count = entry.shapes.len().max(usize::from(layouts.number) + 1);
        // Rows may get the current version at any time, even under the number of an identical earlier one.
        let today = layouts.todays_shape();
        let stays = |shape: &u64| if *shape == today { today } else { GONE };
        let mut shapes: Vec<u64> = entry.shapes.iter().map(stays).collect();
        shapes.resize(count, GONE);
        shapes[usize::from(layouts.number)] = layouts.shape();
        let is_news = entry.shapes != shapes;
        entry.shapes = shapes;
        is_news
    }
}
