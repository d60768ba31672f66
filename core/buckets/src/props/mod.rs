//! Bucket properties, as in Riak: the settings of a bucket or bucket type.
//!
//! [`Props`] holds the effective properties, and [`PropsChange`] a requested change. All interfaces exchange them as
//! maps of names and values, which `table` converts. `rules` decides which changes are allowed.

mod change;
mod hook;
pub(crate) mod n_val_move;
pub(crate) mod placement;
mod rules;
mod table;
mod value;

pub use change::{InvalidProp, PropsChange};
pub use hook::HookName;
pub use placement::placement_word;
pub(crate) use rules::{Phase, check};

use rondel_core::request::Need;
use serde_json::Value;
use std::{collections::BTreeMap, fmt, time::Duration};

/// The property that makes a bucket type strongly consistent.
pub(crate) const CONSISTENT: &str = "consistent";
/// The property that attaches a search index.
const SEARCH_INDEX: &str = "search_index";
/// Riak's value of `search_index` for no index.
const NO_INDEX: &str = "_dont_index_";

/// Which replicas must have a write on disk before it is acknowledged (Riak's `sync_on_write`, since 3.0.8). The other
/// replicas sync it soon afterwards.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum SyncOnWrite {
    /// The store's default: as many as the greater of W and DW, unless the request sets its own DW. The write-ahead log
    /// syncs every write that a request waits for.
    #[default]
    Backend,
    /// All replicas that count towards W, even if the request's DW is lower.
    All,
    /// One replica, unless the request's DW is higher. The type's DW is ignored. An acknowledged write is lost if that
    /// replica's store is lost and the others lose power before they sync.
    One,
}

/// A bucket's cross-cluster replication mode.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Repl {
    /// Writes are sent immediately, and anti-entropy repairs any that were missed.
    #[default]
    Both,
    /// Writes are sent immediately. Missed writes are not repaired.
    Realtime,
    /// Writes are replicated only by anti-entropy, which takes some seconds.
    Fullsync,
    /// No cross-cluster replication.
    Off,
}

/// The CRDT that a bucket type holds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DataType {
    /// A counter that can be incremented and decremented.
    Counter,
    /// A set.
    Set,
    /// A grow-only set.
    GSet,
    /// A map of named fields, each a CRDT.
    Map,
    /// A HyperLogLog, which estimates the number of distinct elements.
    Hll,
}

impl DataType {
    /// All CRDTs that a bucket type can hold.
    pub const ALL: [Self; 5] = [Self::Counter, Self::Set, Self::GSet, Self::Map, Self::Hll];

    /// Returns Riak's name for the type.
    #[must_use]
    pub fn word(self) -> &'static str {
        match self {
            Self::Counter => "counter",
            Self::Set => "set",
            Self::GSet => "gset",
            Self::Map => "map",
            Self::Hll => "hll",
        }
    }
}

impl fmt::Display for DataType {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(self.word())
    }
}

/// The effective properties of a bucket or bucket type. Requests can override the quorums.
///
/// The default type keeps siblings. In Riak, created types do too, but the default type keeps only the newest value.
/// Rondel drops acknowledged writes only if configured to.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Props {
    /// The replication factor N, at most the cluster's `replicas`.
    pub n_val: u8,
    /// Keep siblings. If not, a put replaces whatever its coordinator holds and a read shows the newest sibling by
    /// hybrid logical clock: of concurrent writes all but one are lost, though each was acknowledged.
    pub allow_mult: bool,
    /// Replicas that must answer a read.
    pub r: Need,
    /// Owners that must answer a read.
    pub pr: Need,
    /// Replicas that must acknowledge a write. All must have it on disk, unless the request or `sync_on_write` asks for
    /// fewer.
    pub w: Need,
    /// Owners that must have a write on disk.
    pub pw: Need,
    /// Replicas that must have a write on disk. It takes effect only above W. To require fewer, use `sync_on_write` or
    /// [`Writes::dw`](crate::Writes::dw).
    pub dw: Need,
    /// Which replicas must have a write on disk before it is acknowledged.
    pub sync_on_write: SyncOnWrite,
    /// The default R and W of a delete.
    pub rw: Need,
    /// Distinct nodes that must answer.
    pub node_confirms: u8,
    /// Fail a read as soon as a majority of replicas has failed or returned not found.
    pub basic_quorum: bool,
    /// Count a not-found response towards the read quorum.
    pub notfound_ok: bool,
    /// Keep only the newest write, regardless of `allow_mult`.
    pub last_write_wins: bool,
    /// Keys are meant to be written once. If one is overwritten, the newest write wins. Fixed when the type is created.
    pub write_once: bool,
    /// The CRDT that keys hold, or `None` for objects. Fixed when the type is created.
    pub datatype: Option<DataType>,
    /// The precision of [`DataType::Hll`]: 4 to 16. It can only be lowered.
    pub hll_precision: u8,
    /// Hooks that run in order before a write, and may modify or reject it.
    pub precommit: Vec<HookName>,
    /// Hooks that run after a write.
    pub postcommit: Vec<HookName>,
    /// The time to live of new values that have no expiry time of their own. It does not affect existing values.
    pub ttl: Option<Duration>,
    /// This cluster's cross-cluster replication mode for the keys.
    pub repl: Repl,
    /// Riak's version vector pruning limits: `old_vclock`, `young_vclock` (in seconds), `big_vclock` and
    /// `small_vclock`. They are stored, but have no effect on Rondel's pruning.
    pub vclock_limits: [u32; 4],
    /// Custom properties, which are stored but not interpreted; quorums that were set with the word `one`;
    /// [`search_index`](Props::search_index); [`consistent`](Props::is_consistent) if it is true; and
    /// [`placement`](Props::placement) unless it is `key`.
    pub others: BTreeMap<String, Value>,
}

impl Default for Props {
    fn default() -> Self {
        Self {
            n_val: 3,
            allow_mult: true,
            r: Need::Quorum,
            pr: Need::Count(0),
            w: Need::Quorum,
            pw: Need::Count(0),
            dw: Need::Quorum,
            sync_on_write: SyncOnWrite::Backend,
            rw: Need::Quorum,
            node_confirms: 0,
            basic_quorum: false,
            notfound_ok: true,
            last_write_wins: false,
            write_once: false,
            datatype: None,
            hll_precision: 14,
            precommit: Vec::new(),
            postcommit: Vec::new(),
            ttl: None,
            repl: Repl::Both,
            vclock_limits: [86_400, 20, 50, 50],
            others: BTreeMap::new(),
        }
    }
}

impl Props {
    /// Whether concurrent writes are kept as siblings.
    #[must_use]
    pub fn keeps_siblings(&self) -> bool {
        self.allow_mult && !self.last_write_wins && !self.write_once && !self.is_consistent()
    }

    /// Whether each key is linearizable. Fixed when the type is created, and so is `n_val` then.
    #[must_use]
    pub fn is_consistent(&self) -> bool {
        self.others.get(CONSISTENT) == Some(&Value::Bool(true))
    }

    /// Returns the name of the search index that covers the keys, if any. The index may not exist.
    #[must_use]
    pub fn search_index(&self) -> Option<&str> {
        self.others.get(SEARCH_INDEX)?.as_str().filter(|index| *index != NO_INDEX)
    }

    fn set_consistent(&mut self, is_consistent: bool) {
        if is_consistent {
            self.others.insert(CONSISTENT.to_owned(), true.into());
            self.repl = Repl::Off;
        } else {
            self.others.remove(CONSISTENT);
        }
    }
}
