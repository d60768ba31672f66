//! The availability check: requests that the manual promises must succeed, within a bound and without a retry.
//!
//! Every run ends with a period of lasting network faults ([`cuts`]), in which clients send [`requests`] of all kinds.
//! The [`oracle`] decides from the simulator's ground truth which of them must succeed.

mod counts;
mod cuts;
mod oracle;
mod requests;

pub(crate) use counts::JudgedCounts;
