//! The verdict that every kind of data gives on a step of a rewind.

/// How a key compares with a step from one content to another.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[expect(clippy::exhaustive_enums, reason = "a rewind must account for every key")]
pub enum RewindVerdict {
    /// The key has the content that the step replaces, and no client has written it since.
    Due,
    /// The key has the content that the step writes.
    Reached,
    /// A client has written the key since, or another rewind has given it a third content.
    Changed,
}
