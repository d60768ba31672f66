//! Fuzz targets for the decoders, and inputs for them.
//!
//! A decoder never panics, its output does not depend on how input is chunked, and what it accepts round-trips. Each
//! target panics if one of these properties is violated. The targets are run by the fuzzing engine (`proto/fuzz`), by
//! `cargo xtask fuzz` with [`Inputs`], which needs no engine, and by tests. They require the `fuzzing` feature, which
//! releases do not enable.

mod archive;
mod chunks;
mod frame;
mod hello;
mod http;
mod inputs;
mod pbc;

pub use archive::{Choice, Sample, archive, archive_of};
pub use frame::frame;
pub use hello::hello;
pub use http::http;
pub use inputs::Inputs;
pub use pbc::pbc;

/// A fuzz target with its seed corpus.
#[derive(Debug, Clone, Copy)]
pub struct Target {
    /// The name of the fuzz target.
    pub name: &'static str,
    /// Panics if the decoder violates a property on these bytes.
    pub run: fn(&[u8]),
    /// Valid inputs, from which others are made.
    pub seeds: fn() -> Vec<Vec<u8>>,
}

/// All decoders of this crate.
pub const TARGETS: [Target; 5] = [
    Target { name: "archive", run: archive::archive, seeds: archive::seeds },
    Target { name: "frame", run: frame::frame, seeds: frame::seeds },
    Target { name: "hello", run: hello::hello, seeds: hello::seeds },
    Target { name: "http", run: http::http, seeds: http::seeds },
    Target { name: "pbc", run: pbc::pbc, seeds: pbc::seeds },
];
