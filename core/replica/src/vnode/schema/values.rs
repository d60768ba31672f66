//! The shapes of the values in registers and tasks.
//!
//! Unlike a table's row, a value carries its shape hash. So replicas store and vote on values that they can't read, and
//! no value is read as another shape. The types share [`Layouts`] and its cluster-wide commit with tables.
//!
//! The cluster state lists the shapes under `NAME/values`, because earlier releases compare an entry under `NAME` with
//! the shape of the service's rows. `xtask/core-scenarios/tests/releases/` has the counterexamples of these rules:
//!
//! * Before the commit, a write stores the earlier shape, and is refused unless the round trip gives the same bytes.
//!   Otherwise an old node can't read the value, or an acknowledged field is lost.
//! * A value without a conversion back is not written while a member's last handshake lacks its shape.
//! * A program that reads fewer shapes than the data directory lists scans the rows, and refuses to start on such a
//!   value.
//! * A worker claims only tasks whose shape it reads, or old nodes would use up the attempts of new tasks.
//! * A transaction's prepare carries an operation as plain bytes, so both ends of a connection check that operation's
//!   shape too. Otherwise an old coordinator could read a deposit's new field as its amount.

use super::{
    earlier_value::EarlierValue,
    layouts::{ItemLayouts, Layouts},
};
use crate::{
    caspaxos::{Item, Payload},
    topology::Topology,
    vnode::handle::service_code,
};
use bytes::Bytes;
use rondel_proto::{Msg, Wire, hello::Known};
use std::sync::atomic::AtomicBool;

/// The number under which the handshake lists shapes. No such message is ever sent.
const SHAPE_MESSAGE: u16 = 0xFF4E;

/// Calls a function on each of the application's values in a register's payload, and keeps its changes.
pub(crate) type VisitValues = fn(&mut Payload, &mut dyn FnMut(&mut Payload));

/// The shapes that this program reads and writes for one register type or task type.
pub struct ValueSchema {
    /// The name under which the cluster state lists the committed shapes. Earlier releases would compare an entry under
    /// the service's own name with the shape of its rows.
    pub(crate) commit_name: String,
    pub layouts: ItemLayouts,
    /// The current shape, and all that convert to it.
    pub readable: Vec<u64>,
    /// The type's `migrate` has a fallback for unknown shapes.
    pub reads_any: bool,
    pub(crate) visit: VisitValues,
    /// No row of this node has a shape that `fn layouts` converts.
    pub is_migrated: AtomicBool,
}

/// A write needs a type or a shape that the cluster does not use yet.
#[derive(Debug, thiserror::Error)]
pub enum NotUpgradedError {
    #[error(
        "the value needs the new shape of `{service}`, which the cluster commits some time after all members have \
         been upgraded; nothing was changed"
    )]
    Uncommitted { service: &'static str },
    #[error(
        "the value needs a shape of `{service}` that these members can't read until they are upgraded: {members}; \
         nothing was changed"
    )]
    ShapeLacking { service: &'static str, members: String },
    #[error("these members run a program without `{service}`, and must be upgraded first: {members}")]
    TypeLacking { service: &'static str, members: String },
    #[error(
        "the stored value of `{service}` has a shape that this program can't read: upgrade the node, or declare the \
         value's type in `fn layouts`"
    )]
    Unreadable { service: &'static str },
}

impl ValueSchema {
    pub fn new<T: Wire>(
        service: &str,
        declare: fn(&mut Layouts<T>),
        migrate: fn(&EarlierValue<'_>) -> Option<T>,
        visit: VisitValues,
    ) -> Self {
        let layouts = ItemLayouts::new(declare);
        let (migrated, reads_any) = EarlierValue::shapes_of(migrate);

        let mut readable: Vec<u64> = layouts.earlier_shapes().chain(migrated).chain([T::SHAPE]).collect();
        readable.sort_unstable();
        readable.dedup();

        let is_migrated = AtomicBool::new(layouts.earlier_shapes().next().is_none());
        Self { commit_name: format!("{service}/values"), layouts, readable, reads_any, visit, is_migrated }
    }

    pub fn shape(&self) -> u64 {
        self.layouts.todays_shape()
    }

    pub fn reads(&self, shape: u64) -> bool {
        self.reads_any || self.readable.contains(&shape)
    }

    pub fn has_earlier_shapes(&self) -> bool {
        self.readable.len() > 1
    }

    /// Whether the migration rewrites a value of this shape.
    pub fn is_outdated(&self, shape: u64) -> bool {
        shape != self.shape() && self.layouts.earlier_shapes().any(|earlier| earlier == shape)
    }

    pub fn is_committed(&self, topology: &Topology) -> bool {
        topology.layout_of(&self.commit_name) == Some(self.shape())
    }

    /// Returns the shapes of the values in a payload.
    pub(crate) fn shapes_in(&self, mut payload: Payload) -> Vec<u64> {
        let mut shapes = Vec::new();
        (self.visit)(&mut payload, &mut |value| shapes.push(value.schema));
        shapes
    }

    /// Returns the shapes of the values in a row, including that of a transaction's pending write.
    pub fn shapes_in_row(&self, row: &Bytes) -> Vec<u64> {
        let Ok(mut item) = Msg::<Item>::from_bytes(row.clone()).map(|item| item.to_owned()) else {
            return Vec::new();
        };
        let pending = item.detach().intent.and_then(|intent| intent.write?.payload);
        item.payload.into_iter().chain(pending).flat_map(|payload| self.shapes_in(payload)).collect()
    }

    /// Converts the outdated values of a payload to the current shape.
    pub fn upgrade(&self, payload: &mut Payload) {
        (self.visit)(payload, &mut |value| {
            if self.is_outdated(value.schema)
                && let Some(bytes) = self.layouts.upgrade(value.schema, &value.bytes)
            {
                value.schema = self.shape();
                value.bytes = bytes.into();
            }
        });
    }

    /// Returns the handshake entry of the peers that read `shape`.
    pub(crate) fn entry_of(&self, shape: u64) -> (u32, u16) {
        (service_code(&format!("{}/{shape:x}", self.commit_name)), SHAPE_MESSAGE)
    }

    /// Returns the handshake entry of the peers that list all shapes that they read. Earlier releases list none.
    pub(crate) fn entry_of_list(&self) -> (u32, u16) {
        (service_code(&self.commit_name), SHAPE_MESSAGE)
    }

    /// Returns this program's entries in the connection handshake.
    pub fn known(&self) -> impl Iterator<Item = Known> {
        let shapes = self.readable.iter().map(|shape| (self.entry_of(*shape), *shape));
        let list = (!self.reads_any).then(|| (self.entry_of_list(), 0));
        shapes.chain(list).map(|((service, message), schema)| Known { service, message, schema })
    }
}
