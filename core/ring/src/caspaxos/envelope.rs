//! The envelope: a payload that wraps a register's value together with the locks of transactions or a snapshot's
//! before-image. A row without either has no envelope.

use super::{Item, Payload, decode};
use bytes::{Buf, Bytes};
use rondel_proto::{Msg, Wire, wire};

/// The reserved schema hash of an envelope.
const SCHEMA: u64 = u64::from_be_bytes(*b"envelope");
/// The reserved schema hash of an envelope with shared locks, which release 0.1.4 can't read.
const SHARED_SCHEMA: u64 = u64::from_be_bytes(*b"envelop2");

/// One attempt at a transaction, or a snapshot.
#[wire(crate = rondel_proto, released = none)]
#[derive(Copy, PartialEq, Eq)]
pub struct AttemptId {
    /// Random, and shared by the attempts of one call.
    pub request: u128,
    pub number: u32,
}

/// The attempt that holds a lock, and where its record is.
#[wire(crate = rondel_proto, released = none)]
#[derive(Copy, PartialEq, Eq)]
pub struct Holder {
    pub attempt: AttemptId,
    /// The key of the record.
    pub record: u128,
    /// The replication factor of the record.
    pub n: u8,
    /// The Unix time of the first attempt.
    pub started_ms: u64,
}

/// A value or its absence, with its token.
#[wire(crate = rondel_proto, released = none)]
pub struct Version {
    pub token: u64,
    pub payload: Option<Payload>,
}

/// A lock on a key, with the write that takes effect if the holder commits.
#[wire(crate = rondel_proto, released = none)]
pub struct Intent {
    pub holder: Holder,
    pub write: Option<Version>,
}

/// What a key held before the first transaction that is later than a snapshot.
#[wire(crate = rondel_proto, released = none)]
pub struct BeforeImage {
    pub snapshot: AttemptId,
    pub version: Version,
}

/// What an envelope holds beside the value.
#[wire(crate = rondel_proto, released = none)]
#[derive(Default)]
pub struct Attachments {
    pub intent: Option<Intent>,
    pub image: Option<BeforeImage>,
}

#[wire(crate = rondel_proto, released = none)]
pub struct Envelope {
    pub value: Option<Payload>,
    pub attachments: Attachments,
}

/// An envelope and the holders of its shared locks. Without any, a row stores only the [`Envelope`].
#[wire(crate = rondel_proto, released = none)]
pub struct SharedEnvelope {
    pub envelope: Envelope,
    pub sharers: Vec<Holder>,
}

impl SharedEnvelope {
    /// Returns the envelope of a row that has one.
    pub fn of_row(row: &Msg<Item>) -> Option<Self> {
        let payload = row.payload.as_ref()?;
        Self::parse(payload.schema.to_native(), &payload.bytes)
    }

    fn parse(schema: u64, bytes: &[u8]) -> Option<Self> {
        let bytes = || Bytes::copy_from_slice(bytes);
        match schema {
            SCHEMA => Some(Self { envelope: decode(&bytes()).ok()?, sharers: Vec::new() }),
            SHARED_SCHEMA => decode(&bytes()).ok(),
            _ => None,
        }
    }
}

impl Item {
    /// The token of a row that only holds a lock, or held one. Its key counts as having no row.
    #[doc(hidden)]
    pub const PLACEHOLDER_TOKEN: u64 = 0;

    /// Calls `read` with the schema hash and the bytes of a row's value, if it has one.
    #[doc(hidden)]
    pub fn read_value<T>(row: &Msg<Self>, read: impl FnOnce(u64, &Bytes) -> T) -> Option<T> {
        match SharedEnvelope::of_row(row) {
            Some(shared) => shared.envelope.value.map(|value| read(value.schema, &value.bytes)),
            None => {
                let value = row.payload.as_ref()?;
                Some(read(value.schema.to_native(), &row.bytes().slice_ref(&value.bytes)))
            }
        }
    }

    /// Replaces an envelope by its value, and returns the rest.
    #[doc(hidden)]
    pub fn detach(&mut self) -> Attachments {
        self.detach_with_sharers().0
    }

    pub(super) fn detach_with_sharers(&mut self) -> (Attachments, Vec<Holder>) {
        let parsed =
            self.payload.as_ref().and_then(|payload| SharedEnvelope::parse(payload.schema, &payload.bytes));
        let Some(SharedEnvelope { envelope, sharers }) = parsed else { return Default::default() };

        self.payload = envelope.value;
        (envelope.attachments, sharers)
    }

    /// Wraps the value in an envelope, unless there is nothing to attach. The value keeps its expiry time, and a
    /// tombstone is not collected meanwhile.
    pub(crate) fn attach(&mut self, attachments: Attachments, sharers: Vec<Holder>) {
        if sharers.is_empty() && attachments.intent.is_none() && attachments.image.is_none() {
            return;
        }

        let value = self.payload.take();
        let ttl_ms = value.as_ref().and_then(|value| value.ttl_ms);
        let envelope = Envelope { value, attachments };
        let (schema, bytes) = match sharers.is_empty() {
            true => (SCHEMA, envelope.encode()),
            false => (SHARED_SCHEMA, SharedEnvelope { envelope, sharers }.encode()),
        };
        self.payload = Some(Payload { schema, ttl_ms, bytes: bytes.into() });
        self.due_ms = ttl_ms.and(self.due_ms);
    }
}

impl AttemptId {
    /// Encodes the id as an index term.
    pub fn to_term(self) -> Vec<u8> {
        [&self.request.to_be_bytes()[..], &self.number.to_be_bytes()].concat()
    }

    /// Takes an id from the start of an index term.
    pub fn from_term(term: &mut &[u8]) -> Option<Self> {
        Some(Self { request: term.try_get_u128().ok()?, number: term.try_get_u32().ok()? })
    }
}

impl Holder {
    /// Whether the attempt may lock keys before its record exists. All others have numbers from 1.
    pub fn is_early(&self) -> bool {
        self.attempt.number == 0
    }

    /// The id of the transaction's turn ticket, or a random number if it has none.
    pub fn ticket(&self) -> u128 {
        self.attempt.request >> u64::BITS
    }

    /// Orders transactions from the oldest to the youngest.
    pub fn rank(&self) -> (u64, u128) {
        (self.started_ms, self.attempt.request)
    }

    /// Encodes the holder as an index term.
    pub fn to_term(self) -> Vec<u8> {
        [&self.attempt.to_term()[..], &self.record.to_be_bytes(), &[self.n], &self.started_ms.to_be_bytes()]
            .concat()
    }

    pub fn from_term(mut term: &[u8]) -> Option<Self> {
        Some(Self {
            attempt: AttemptId::from_term(&mut term)?,
            record: term.try_get_u128().ok()?,
            n: term.try_get_u8().ok()?,
            started_ms: term.try_get_u64().ok()?,
        })
    }
}
