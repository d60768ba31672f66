//! Codecs for Riak's client protocols, Protocol Buffers and HTTP.
//!
//! This module does no I/O and does not interpret requests. Listeners and clients own the sockets.
//!
//! * [`messages`]: the Protocol Buffers messages;
//! * [`pbc`]: the frames that carry them, and their codes;
//! * [`http`]: the paths and links of the HTTP interface;
//! * [`quorum`]: how many replicas a request asks for;
//! * [`ring`]: Rondel's own messages for ring-aware clients;
//! * [`batch`]: Rondel's own messages for batches of gets and puts;
//! * [`transaction`]: Rondel's own messages for transactions;
//! * [`feed`]: Rondel's own messages for change feeds;
//! * [`error`]: the error messages that clients parse;
//! * [`error_code`]: Rondel's stable codes for them;
//! * [`vclock`]: version vectors that come from a Riak cluster.
//!
//! Reference: basho/riak_pb 7a5e535, riak_api 1ccf721.

pub mod attempt;
pub mod batch;
pub mod code;
pub mod error;
pub mod error_code;
pub mod feed;
pub mod go_away;
pub mod http;
pub mod messages;
pub mod pbc;
pub mod quorum;
pub mod range;
pub mod ring;
pub mod transaction;
pub mod vclock;

pub use code::{Code, Coded};
pub use error::{QuorumName, RiakError};
pub use error_code::ErrorCode;
pub use quorum::QuorumArg;
pub use vclock::is_riak_vclock;
