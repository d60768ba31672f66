//! Schema migration of registers and tasks: rewrites values of earlier shapes, so that a later program can drop their types.
//!
//! A ballot identifies a register's value, so a replica can't convert its row alone. Each rewrite is a Paxos round. It
//! keeps the token, or it would fail a holder's compare-and-set.

use crate::{
    caspaxos::message::MIGRATE,
    dispatch::{Operation, Shared},
    request::{
        RequestError,
        register::{self, RegisterError, Target},
    },
    store::row::{Body, Row},
    table_pages::TablePages,
    vnode::{schema::values::ValueSchema, service::items_table},
};
use bytes::Bytes;
use futures_util::future::join_all;
use rondel_proto::boxed;
use std::{sync::Arc, time::Duration};

const ROWS_AT_ONCE: usize = 16;
const ROW_TIMEOUT: Duration = Duration::from_secs(10);

/// Rewrites the outdated values in this node's rows, and returns how many there were.
#[boxed]
pub(crate) async fn pass(
    shared: &Arc<Shared>,
    service: usize,
    values: &ValueSchema,
) -> Result<usize, RegisterError> {
    let of = &shared.master.services[service];
    let mut pages = TablePages::all(items_table(of.code));
    let mut found = 0;
    let mut last_error = None;

    let unreadable = |error| RequestError::NotServing(format!("the store has failed: {error}"));
    while let Some(rows) = pages.next(shared, &shared.durable).await.map_err(unreadable)? {
        for rows in rows.chunks(ROWS_AT_ONCE) {
            let deadline = shared.env.now() + ROW_TIMEOUT;
            let outdated = rows.iter().filter_map(|(at, bytes)| {
                let Ok(Row { body: Body::Item(item), n_val, .. }) = of.row(at, bytes, false) else {
                    return None;
                };
                let is_outdated =
                    values.shapes_in_row(&item).into_iter().any(|shape| values.is_outdated(shape));
                is_outdated.then(|| rewrite(shared, Target::new(service, at.clone(), n_val, deadline)))
            });

            // One value that can't be converted must not keep the later ones in their shape.
            let outcomes = join_all(outdated.collect::<Vec<_>>()).await;
            found += outcomes.len();
            last_error = outcomes.into_iter().find_map(Result::err).or(last_error);
        }
    }
    last_error.map_or(Ok(found), Err)
}

async fn rewrite(shared: &Arc<Shared>, target: Target) -> Result<Bytes, RegisterError> {
    register::update(shared, &target, Operation { message: MIGRATE, body: Bytes::new(), frees_room: false })
        .await
}
