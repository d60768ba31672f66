//! Why a name or a property can't be used, in words that say what to do.

use crate::props::InvalidProp;
use rondel_core::node::ChangeError;

/// A name that can't be used. Nothing was done.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum NameError {
    /// The bucket type is empty.
    #[error("the name of a bucket type is empty")]
    EmptyType,
    /// The bucket is empty.
    #[error("the name of a bucket is empty")]
    EmptyBucket,
    /// The key is empty.
    #[error("a key is empty")]
    EmptyKey,
    /// Type, bucket and key are too long together.
    #[error("bucket type, bucket and key have {len} bytes together; at most {max} are allowed")]
    TooLong {
        /// Their combined length in bytes.
        len: usize,
        /// The limit in bytes.
        max: usize,
    },
    /// There is no such bucket type, or it has not been activated.
    #[error("there is no bucket type `{}`", .0.escape_ascii())]
    UnknownType(Vec<u8>),
}

/// Why properties are not changed. Nothing has changed, unless [`PropsError::Change`] says that this is unknown.
#[derive(Debug, Clone, thiserror::Error)]
pub enum PropsError {
    /// A name can't be used, or there is no such bucket type.
    #[error(transparent)]
    Name(#[from] NameError),
    /// Some properties can't be set like this.
    #[error("{}", list(.0))]
    Invalid(Vec<InvalidProp>),
    /// A type of this name always exists, or never does.
    #[error("no bucket type can be created with the name `{0}`")]
    Reserved(String),
    /// The type is in use.
    #[error("the bucket type `{0}` is active already: it can be updated, and not be created anew")]
    Active(String),
    /// The type is not in use yet.
    #[error("the bucket type `{0}` has not been activated: activate it first, or create it anew")]
    Inactive(String),
    /// The cluster did not decide it.
    #[error(transparent)]
    Change(#[from] ChangeError),
}

fn list(wrong: &[InvalidProp]) -> String {
    wrong.iter().map(ToString::to_string).collect::<Vec<_>>().join("; ")
}
