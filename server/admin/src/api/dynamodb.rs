//! The administration of DynamoDB's API: `/v1/dynamodb` and the routes below it.

use super::{quotas::Totals, s3::UserAccess};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The state of a cluster's tables: `GET /v1/dynamodb`.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[non_exhaustive]
pub struct TablesOverview {
    /// Whether tables are enabled.
    pub enabled: bool,
    /// The replication factor of all tables, once they are enabled.
    pub replicas: Option<u8>,
    /// The account number in ARNs, once tables are enabled.
    pub account: Option<u64>,
    /// The items and bytes of all tables.
    pub total: Totals,
    /// The tables, sorted by name. Empty if the client may not see their names.
    pub tables: Vec<TableSummary>,
    /// The size of the item collections that the answering node has found too large, by `TABLE` or `TABLE/INDEX`. Empty
    /// if the client may not see these names.
    pub large_collections: BTreeMap<String, u64>,
}

/// A table, its size and its background work.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct TableSummary {
    /// The name.
    pub name: String,
    /// The owner's name.
    pub owner: String,
    /// Whether the owner has been removed. A later user of that name does not own the table.
    pub owner_removed: bool,
    /// The number of items.
    pub items: u64,
    /// The stored bytes of items, global indexes and streams.
    pub bytes: u64,
    /// The names of the secondary indexes.
    pub indexes: Vec<String>,
    /// The indexes that are still being built.
    pub backfilling: Vec<String>,
    /// Whether changes go to a stream.
    pub has_stream: bool,
    /// The number of items with changes that the stream or a global index lacks, counted up to 10,000.
    pub pending_items: u64,
    /// The age of the oldest such change.
    pub lag_s: u64,
}

/// A node's part of the state of tables.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct TablesReport {
    /// Whether tables are enabled. If not, the node has a listener that refuses all requests.
    pub enabled: bool,
    /// The size of the largest item collection that the node has found too large within the last day.
    pub collection_items_max: Option<u64>,
}

/// The response of `POST /v1/dynamodb/enable`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct TablesEnabled {
    /// Whether tables were enabled before this request.
    pub was_enabled: bool,
    /// The replication factor of all tables.
    pub replicas: u8,
    /// The users whose grants on `any` cover all tables.
    pub access: Vec<UserAccess>,
}

/// The body and the response of `POST /v1/dynamodb/set-owner`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct SetTableOwner {
    /// The table's name.
    pub table: String,
    /// The name of the new owner.
    pub user: String,
}

impl SetTableOwner {
    /// Returns the request to give a table to a user.
    pub fn new(table: impl Into<String>, user: impl Into<String>) -> Self {
        Self { table: table.into(), user: user.into() }
    }
}
