//! Object storage with S3's semantics: buckets, versioned objects, multipart uploads, listings, encryption, object lock,
//! events and replication.
//!
//! This crate stores data and knows neither HTTP nor permissions. Add its services to a node with [`add_services`], and
//! use them through a [`Store`].
//!
//! | service | key | value | replication |
//! |---|---|---|---|
//! | `s3-buckets` | name | a [`Bucket`] | register |
//! | `s3-heads` | bucket id, object key | the key's *head*: its versions, open uploads, outbox and garbage | register |
//! | `s3-chunks` | bucket id, upload, piece, index | up to 1 MiB of data or of a page of old versions, a part's description, or a tombstone | the tombstone wins |
//! | `s3-couriers` | a shard of the keys | none; its messages name the keys that have something to deliver | |
//!
//! A *piece* is the data of one request. An upload has one piece, or one per part. Only the head decides whether a
//! piece is needed, and a piece that is not needed is never needed again.
//!
//! One register thus decides everything about a key, so conditional writes are exact, and no chunk has a reference
//! count. The cost is that a key needs a majority of its replicas, and that every write rewrites its head. Chunks are
//! ordinary rows, each at its own position, so handoff, repair and scrubbing need no code for them. Their cost is full
//! copies, without erasure coding.
//!
//! A small put is one change of the head, which then holds the data. A large put opens an upload in the head, writes
//! its chunks, and commits by one change that adds the version, closes the upload and records what was replaced. Keys
//! never share chunks.
//!
//! Heads have three schemas, and each is stored in the earliest that can hold it. The second needs format 10 of the
//! cluster state, and the third format 11. The scenarios are in `xtask/scenarios/tests/s3/`.

mod bucket;
mod buckets;
mod check;
mod chunk;
mod current;
mod encryption;
mod error;
mod gc;
mod head;
mod lifecycle;
mod listing;
mod lock;
mod memory;
mod metrics;
mod multipart;
#[doc(hidden)]
pub mod mutant;
mod object;
mod objects;
mod outbox;
mod pages;
mod pass;
mod read;
mod replica;
mod request;
mod restore;
mod retention_limit;
mod settings;
mod store;
mod write;

pub use bucket::{Bucket, BucketSummary, Owner, Versioning};
pub use check::{CheckPage, Defect};
pub use current::{CurrentRecord, ParseRecordError};
pub use encryption::{Fingerprint, KeyStatus, Keyring, KeyringError};
pub use error::Error;
pub use gc::{Collected, LostFound, Status, SweepReport};
pub use head::{Conditions, VERSIONS_MAX};
pub use lifecycle::{Expiry, LifecycleRule};
pub use listing::{ListRequest, Listing, ObjectSummary, VersionSummary};
pub use lock::{DefaultRetention, Lock, Period, Retention, RetentionMode};
pub use multipart::{Completion, PARTS_MAX, PendingCompletion, StagedPart};
pub use object::{
    Attributes, Checksum, Object, ObjectPart, Part, Upload, UploadId, Version, VersionId, VersionState,
};
pub use objects::{Deleted, StagedObject, WriteOptions};
#[expect(deprecated, reason = "a released name")]
pub use outbox::Transport;
pub use outbox::{Backlog, Event, EventBatch, EventKind, OutboxTransport, ReplicationStatus};
pub use pages::VersionPage;
pub use pass::PassPage;
pub use read::Download;
pub use replica::{MirroredDelete, ReplicaEffects};
pub use request::RequestOptions;
pub use restore::VersionRecord;
pub use retention_limit::LIMITS_SERVICE;
pub use settings::{NotificationRule, Replication, ReplicationRule, Settings};
pub use store::{Config, KEY_BYTES_MAX, OBJECT_BYTES_MAX, PUT_BYTES_MAX, Store, add_services};
pub use write::Body;

#[cfg(test)]
mod tests {
    use super::*;
    use rondel_core::{
        proto::Schema as _,
        testing::{check_state_laws, schemas_of, schemas_of_register},
    };

    #[test]
    fn chunks_obey_the_merge_laws() {
        let chunk = chunk::Chunk { key: "key".into(), bytes: vec![1, 2] };
        check_state_laws::<chunk::ChunkVnode>(&[0; 36], &[chunk, chunk::Chunk::default()]);
    }

    /// A changed line makes stored data unreadable, or nodes of different releases incompatible.
    #[test]
    fn stored_types_and_messages_keep_their_schemas() {
        let known = [
            schemas_of_register::<Bucket>(),
            schemas_of_register::<head::Head>(),
            schemas_of::<chunk::ChunkVnode>(()),
            schemas_of::<outbox::CourierVnode>(<_>::default()),
        ];
        let stored = [
            ("Bucket", Bucket::SHAPE),
            ("BucketSummary", BucketSummary::SHAPE),
            ("Head", head::v1::Head::SHAPE),
            ("Head2", head::v2::Head::SHAPE),
            ("Head3", head::Head::SHAPE),
            ("Chunk", chunk::Chunk::SHAPE),
            ("Part", Part::SHAPE),
        ];
        let stored = stored.map(|(name, shape)| format!("stored - {name} {shape:016x}\n"));
        let known = known.concat() + &stored.concat();
        for line in include_str!("../schemas.lock").lines() {
            assert!(known.lines().any(|now| now == line), "`{line}` has changed:\n{known}");
        }
    }
}
