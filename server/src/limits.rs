//! Request limits that both client interfaces share. docs/reference/limits.md lists all limits.

use crate::operations::Error;
use rondel_kv::NAME_BYTES_MAX;

/// The most fields of a Protocol Buffers request, and the most values of a JSON body. It keeps decoding and applying one
/// request within a fraction of a second.
pub(crate) const ITEMS_MAX: usize = 250_000;
/// The longest change of properties: as much as the cluster stores for one bucket or bucket type.
pub(crate) const PROPS_BYTES_MAX: usize = rondel_core::consensus::PROPERTY_SET_BYTES_MAX;
/// The longest causal context. A context of an object is always shorter.
const CONTEXT_BYTES_MAX: usize = 2 << 20;

/// Refuses a context that is too long to be worth parsing.
pub(crate) fn check_context(bytes: &[u8]) -> Result<(), Error> {
    check_length("a causal context", bytes, CONTEXT_BYTES_MAX)
}

/// Refuses a name that no bucket type can have, before errors and the audit log repeat it.
pub(crate) fn check_type_name(name: &[u8]) -> Result<(), Error> {
    check_length("a name", name, NAME_BYTES_MAX)
}

pub(crate) fn check_length(what: &str, bytes: &[u8], max: usize) -> Result<(), Error> {
    if bytes.len() > max {
        return Err(Error::Bad(format!("{what} has {} bytes; at most {max} are allowed", bytes.len())));
    }
    Ok(())
}
