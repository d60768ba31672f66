//! The availability check: requests that the manual promises must succeed, within a bound and without a retry.
//!
//! Every run judges the [`latency`] of requests from the instant of a single fault or operation. Some runs also have a period of
//! lasting network faults ([`cuts`]), in which clients send [`requests`] of all kinds. The [`oracle`] decides from the simulator's
//! ground truth which of those must succeed.

mod counts;
mod cuts;
mod latency;
mod oracle;
mod requests;

pub(crate) use counts::JudgedCounts;
pub(crate) use latency::LatencyCounts;
