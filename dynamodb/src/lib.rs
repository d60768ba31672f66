//! Tables with DynamoDB's semantics, on core's registers.
//!
//! Each item is a register. A write stores the item together with its outbox, from which couriers update the global
//! indexes and the stream. [`TableStore`] is a node's handle. It knows neither users nor the JSON protocol.
//!
//! A put thus takes one consensus round, however many indexes it changes. `rondel-dynamodb-model` has values and
//! expressions, and `rondel-dynamodb-api` the listener.
//!
//! | service | value |
//! |---|---|
//! | `ddb-tables` | a table's definition, its version, and its unfinished work |
//! | `ddb-items` | an item's attributes, index terms and outbox, and the table's version |
//! | `ddb-pointers` | an entry of a global index, with a token of its item |
//! | `ddb-shards` | the head of a stream's shard, or one batch of records |
//!
//! After an accepted loss these rows may have gone back separately. So every table gets a new stream, and a backfill
//! writes all pointers again.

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
