//! Tables with DynamoDB's semantics, on core's registers (docs/internals/dynamodb.md).
//!
//! Each item is a register. A write stores the item together with its outbox, from which couriers update the global
//! indexes and the stream. [`TableStore`] is a node's handle. It knows neither users nor the JSON protocol.

mod backup;
mod cache;
mod catalog;
mod error;
mod images;
mod item_row;
mod items;
mod keys;
mod metrics;
mod outbox;
mod query;
mod read_ahead;
mod schema;
mod status;
mod store;
mod streams;
mod table;
#[cfg(test)]
mod tests;
mod transactions;
mod upkeep;
mod write;

pub use backup::ChangedItem;
pub use error::{CancellationReason, TableError, WriteError};
pub use items::{EncodedWrite, ItemWrite, WriteAction, WriteOutcome, WrittenItem};
pub use query::{EncodedPage, ItemPage, ItemQuery, ItemSelection, SnapshotPage, SortCondition};
pub use rondel_dynamodb_model as model;
pub use schema::{
    IndexProjection, IndexScope, KeyAttribute, KeyError, KeySchema, KeyType, SecondaryIndex, StreamView,
    TableSchema,
};
pub use status::{LargeCollection, OutboxBacklog, TableUsage};
pub use store::{TableStore, add_services};
pub use streams::{
    ChangeKind, EncodedRecord, EncodedStreamPage, STREAM_SHARDS, ShardBounds, StreamPage, StreamPosition,
    StreamRecord,
};
pub use table::{Table, TableDefinition, TableOwner, TableStream};

/// The maximum size of an item, as DynamoDB counts it.
pub const ITEM_BYTES_MAX: usize = 400 << 10;
/// The registers that one request or background pass addresses at once.
const REQUESTS_AT_ONCE: usize = 16;
