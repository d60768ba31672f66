//! Stored data and other releases depend on the keys, positions and shapes in `schemas.lock`. Its lines never change.

use super::*;
use crate::outbox::{CourierVnode, PointerRow, ShardAddress, ShardRow};
use rondel_core::{
    proto::{Schema as _, id::Position},
    testing::{schemas_of, schemas_of_register},
};

#[test]
fn keys_positions_rows_and_messages_keep_their_formats() {
    let mut known = vec![
        schemas_of_register::<Table>(),
        schemas_of_register::<ItemRow>(),
        schemas_of_register::<PointerRow>(),
        schemas_of_register::<ShardRow>(),
        schemas_of::<CourierVnode>(<_>::default()),
    ];
    let rows = [
        ("Table", Table::SHAPE),
        ("ItemRow", ItemRow::SHAPE),
        ("PointerRow", PointerRow::SHAPE),
        ("ShardRow", ShardRow::SHAPE),
    ];
    known.extend(rows.map(|(name, shape)| format!("stored - {name} {shape:016x}\n")));

    let mut add = |name: &str, key: &[u8], position: Position| {
        let hex = Vec::from_iter(key.iter().map(|byte| format!("{byte:02x}"))).concat();
        known.push(format!("key - {name} {hex} {:016x}\n", position.0));
    };
    // An odd id spreads its rows.
    for id in [2, 3] {
        let item = item(7, -15);
        let key = keys::of_item(id, &streamed().keys, &item);
        let term = |scope| {
            keys::in_index(
                &SecondaryIndex { id: id + 2, ..index("", scope, &["group"], &["value"]) },
                &key,
                &item,
            )
            .unwrap()
        };
        let address = ShardAddress { table: id, stream: 6, shard: keys::shard_of(&key) };

        add("item", &key, ItemRow::position(&key));
        add("local", &term(IndexScope::Local), ItemRow::position(&key));
        add("pointer", &term(IndexScope::Global), PointerRow::position(&term(IndexScope::Global)));
        add("head", &address.head(), ShardRow::position(&address.head()));
        add("segment", &address.segment(9), ShardRow::position(&address.segment(9)));
    }

    let known = known.concat();
    for line in include_str!("../../schemas.lock").lines() {
        assert!(known.lines().any(|now| now == line), "`{line}` has changed:\n{known}");
    }
}
