//! Riak's error messages, which its clients parse.
//!
//! Riak prints the Erlang term of the failure and always sends error code 0, so the text is the protocol. The texts are
//! defined only here, and the listeners choose the variant. Sources: riak_kv_pb_object.erl, riak_api_pb_server.erl.

use super::{Code, ErrorCode};
use std::fmt;

/// A failure as the Protocol Buffers interface words it.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum RiakError {
    /// A put with `if_none_match` found an object.
    #[error("match_found")]
    MatchFound,
    /// A put with `if_not_modified` found another version.
    #[error("modified")]
    Modified,
    /// What the request needs is not there: a put with `if_not_modified` found nothing, an index is unknown.
    #[error("notfound")]
    NotFound,
    /// The request timed out before reaching its quorum. A write may have been applied.
    #[error("timeout")]
    Timeout,
    /// A node is overloaded. A write may have been applied.
    #[error("overload")]
    Overload,
    /// A quorum is larger than n_val.
    #[error("{{n_val_violation,{n_val}}}")]
    NValViolation {
        /// The bucket's `n_val`.
        n_val: u32,
    },
    /// Too few replicas answered. A write may have been done on some.
    #[error("{{{which}_val_unsatisfied,{need},{got}}}")]
    Unsatisfied {
        /// Which quorum.
        which: QuorumName,
        /// The number of responses required.
        need: u32,
        /// The number of responses received.
        got: u32,
    },
    /// Fewer vnodes can be reached than the request needs.
    #[error("{{insufficient_vnodes,{got},need,{need}}}")]
    InsufficientVnodes {
        /// How many can be reached.
        got: u32,
        /// How many the request needs.
        need: u32,
    },
    /// No node that could serve the request is up.
    #[error("all_nodes_down")]
    AllNodesDown,
    /// The object exceeds the size limit.
    #[error("too_large")]
    TooLarge,
    /// The object exceeds the sibling limit.
    #[error("too_many_siblings")]
    TooManySiblings,
    /// The name of a bucket is empty.
    #[error("Bucket cannot be zero-length")]
    EmptyBucket,
    /// A key is empty.
    #[error("Key cannot be zero-length")]
    EmptyKey,
    /// The name of a bucket type is empty.
    #[error("Type cannot be zero-length")]
    EmptyType,
    /// Unknown bucket type in a listing. For single-object requests, see [`RiakError::no_type`].
    #[error("No bucket-type named '{}'", lossy(.0))]
    NoBucketType(Vec<u8>),
    /// Unknown bucket type in a CRDT request.
    #[error("Error no bucket type `{}`", Binary(.0))]
    NoDataBucketType(Vec<u8>),
    /// Unknown bucket type in a properties request.
    #[error("Invalid bucket type: {}", Binary(.0))]
    InvalidBucketType(Vec<u8>),
    /// A CRDT request in a bucket without `allow_mult`.
    #[error("Bucket must be allow_mult=true")]
    NoSiblings,
    /// A Riak 1.4 counter request in a bucket without `allow_mult`.
    #[error("Counters require bucket property 'allow_mult=true'")]
    CounterNeedsSiblings,
    /// The bucket has no `datatype`.
    #[error("`undefined` is not a supported type")]
    NoDataType,
    /// The update is for a different CRDT than the bucket holds.
    #[error("Operation type is `{operation}` but  bucket type is `{bucket}`.")]
    WrongOperation {
        /// The data type of the update.
        operation: &'static str,
        /// What the bucket holds.
        bucket: &'static str,
    },
    /// The default bucket type supports no CRDT but counters.
    #[error("non-counter operation on default bucket")]
    OnlyCounters,
    /// The element to remove is not in the set.
    #[error("{{precondition,{{not_present,{}}}}}", Binary(.0))]
    NoElement(Vec<u8>),
    /// The field to remove is not in the map.
    #[error("{{precondition,{{not_present,{{{},{module}}}}}}}", Binary(.name))]
    NoField {
        /// Its name.
        name: Vec<u8>,
        /// Riak's module for its type.
        module: &'static str,
    },
    /// Invalid bucket properties, with the reason.
    #[error("Invalid bucket properties: {0}")]
    InvalidProps(String),
    /// The message code is unknown.
    #[error("Unknown message code: {0}")]
    UnknownCode(u8),
    /// A Riak message that Rondel does not support.
    #[error("{0} is not supported by this server")]
    NotSupported(Code),
    /// Riak's reply to an operation that an operator has disabled.
    #[error("Operation '{0}' is not enabled")]
    NotEnabled(&'static str),
    /// A request arrived while a streaming one was being answered. The connection is closed.
    #[error("Cannot send another request while one is in progress")]
    InProgress,
    /// The message does not decode. The connection is closed.
    #[error("Error processing incoming message: {0}")]
    Unprocessable(String),
    /// TLS was asked for where security is off.
    #[error("Security not enabled; STARTTLS not allowed.")]
    SecurityOff,
    /// Any other failure, with Rondel's own message. [`RiakError::coded`] gives it a code.
    #[error("{}", ErrorCode::untag(.0).0)]
    Other(String),
}

impl RiakError {
    /// Returns an error that Riak does not define.
    #[must_use]
    pub fn coded(code: ErrorCode, text: impl fmt::Display) -> Self {
        Self::Other(code.tag(text))
    }

    /// Returns the error for an [invalid request](ErrorCode::InvalidRequest).
    #[must_use]
    pub fn invalid(text: impl fmt::Display) -> Self {
        Self::coded(ErrorCode::InvalidRequest, text)
    }

    /// Returns the error's code, or `None` for an [`Other`](Self::Other) without one.
    #[must_use]
    pub fn code(&self) -> Option<ErrorCode> {
        Some(match self {
            Self::MatchFound | Self::Modified | Self::NoElement(_) | Self::NoField { .. } => {
                ErrorCode::PreconditionFailed
            }
            Self::NotFound => ErrorCode::NotFound,
            Self::Timeout => ErrorCode::Timeout,
            Self::Overload => ErrorCode::Overloaded,
            Self::Unsatisfied { .. } | Self::InsufficientVnodes { .. } | Self::AllNodesDown => {
                ErrorCode::QuorumUnmet
            }
            Self::TooLarge => ErrorCode::TooLarge,
            Self::TooManySiblings => ErrorCode::TooManySiblings,
            Self::NValViolation { .. }
            | Self::EmptyBucket
            | Self::EmptyKey
            | Self::EmptyType
            | Self::InvalidProps(_)
            | Self::InProgress
            | Self::Unprocessable(_) => ErrorCode::InvalidRequest,
            Self::NoBucketType(_) | Self::NoDataBucketType(_) | Self::InvalidBucketType(_) => {
                ErrorCode::UnknownBucketType
            }
            Self::NoSiblings
            | Self::CounterNeedsSiblings
            | Self::NoDataType
            | Self::WrongOperation { .. }
            | Self::OnlyCounters => ErrorCode::WrongDataType,
            Self::UnknownCode(_) | Self::NotSupported(_) | Self::NotEnabled(_) | Self::SecurityOff => {
                ErrorCode::Unsupported
            }
            Self::Other(text) => ErrorCode::untag(text).1?,
        })
    }

    /// Returns the error for an unsupported message: what Riak replies when that feature is disabled or not installed.
    #[must_use]
    pub fn not_served(code: Code) -> Self {
        match code {
            Code::RpbMapRedReq => Self::NotEnabled("{riak_kv,map_reduce}"),
            Code::RpbIndexReq | Code::RpbCSBucketReq => Self::NotEnabled("{riak_kv,secondary_index}"),
            // Data types and folds have no switch in Riak.
            Code::DtFetchReq | Code::DtUpdateReq | Code::RpbCounterGetReq | Code::RpbCounterUpdateReq => {
                Self::NotSupported(code)
            }
            code if (Code::RpbAaeFoldMergeRootNValReq..Code::RpbAuthReq).contains(&code) => {
                Self::NotSupported(code)
            }
            code => Self::UnknownCode(code.number()),
        }
    }

    /// Returns the error for an unknown bucket type in a get, put or delete.
    #[must_use]
    pub fn no_type() -> Self {
        Self::coded(ErrorCode::UnknownBucketType, "no_type")
    }
}

/// Which quorum was not met, by Riak's name.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum QuorumName {
    /// Replicas that answered a read.
    R,
    /// Owners that answered a read.
    Pr,
    /// Replicas that acknowledged a write.
    W,
    /// Owners that acknowledged a write.
    Pw,
    /// Replicas on which a write is durable.
    Dw,
    /// Distinct nodes.
    NodeConfirms,
}

impl fmt::Display for QuorumName {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(match self {
            Self::R => "r",
            Self::Pr => "pr",
            Self::W => "w",
            Self::Pw => "pw",
            Self::Dw => "dw",
            Self::NodeConfirms => "node_confirms",
        })
    }
}

/// Bytes as Erlang's `~p` prints a binary: as text if all of it is printable, else as numbers.
struct Binary<'a>(&'a [u8]);

impl fmt::Display for Binary<'_> {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        if !self.0.is_empty() && self.0.iter().all(|&byte| byte == b' ' || byte.is_ascii_graphic()) {
            return write!(out, "<<\"{}\">>", lossy(self.0).replace('\\', "\\\\").replace('"', "\\\""));
        }
        out.write_str("<<")?;
        for (place, byte) in self.0.iter().enumerate() {
            write!(out, "{}{byte}", if place == 0 { "" } else { "," })?;
        }
        out.write_str(">>")
    }
}

fn lossy(bytes: &[u8]) -> std::borrow::Cow<'_, str> {
    String::from_utf8_lossy(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_texts_are_riaks() {
        let unsatisfied = |which, need, got| RiakError::Unsatisfied { which, need, got };
        let texts = [
            (unsatisfied(QuorumName::R, 2, 1), "{r_val_unsatisfied,2,1}"),
            (unsatisfied(QuorumName::Pr, 3, 2), "{pr_val_unsatisfied,3,2}"),
            (unsatisfied(QuorumName::NodeConfirms, 3, 2), "{node_confirms_val_unsatisfied,3,2}"),
            (RiakError::NValViolation { n_val: 3 }, "{n_val_violation,3}"),
            (RiakError::InsufficientVnodes { got: 1, need: 2 }, "{insufficient_vnodes,1,need,2}"),
            (RiakError::no_type(), "no_type"),
            (RiakError::NoBucketType(b"T".to_vec()), "No bucket-type named 'T'"),
            (RiakError::NoDataBucketType(b"T".to_vec()), "Error no bucket type `<<\"T\">>`"),
            (RiakError::InvalidBucketType(vec![0, 255]), "Invalid bucket type: <<0,255>>"),
            (
                RiakError::WrongOperation { operation: "set", bucket: "counter" },
                "Operation type is `set` but  bucket type is `counter`.",
            ),
            (RiakError::NoElement(b"x".to_vec()), "{precondition,{not_present,<<\"x\">>}}"),
            (
                RiakError::NoField { name: b"x".to_vec(), module: "riak_dt_map" },
                "{precondition,{not_present,{<<\"x\">>,riak_dt_map}}}",
            ),
            (RiakError::UnknownCode(35), "Unknown message code: 35"),
            (RiakError::NotSupported(Code::DtFetchReq), "DtFetchReq is not supported by this server"),
            (RiakError::not_served(Code::RpbMapRedReq), "Operation '{riak_kv,map_reduce}' is not enabled"),
            (RiakError::not_served(Code::TsQueryReq), "Unknown message code: 90"),
        ];
        for (error, text) in texts {
            assert_eq!(error.to_string(), text);
        }
    }

    #[test]
    fn binaries_print_as_erlang_prints_them() {
        let print = |bytes: &[u8]| Binary(bytes).to_string();
        assert_eq!(print(b"a \"b\\"), r#"<<"a \"b\\">>"#);
        assert_eq!(print(b""), "<<>>");
        assert_eq!(print(b"\n"), "<<10>>");
    }
}
