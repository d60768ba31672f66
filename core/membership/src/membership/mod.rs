//! Cluster membership: node identity, join tokens, bootstrap, planning of changes, and gossip.

pub mod certificate;
pub mod data_dir;
pub mod discovery;
pub mod forming;
pub mod gossip;
#[doc(hidden)]
pub mod planning;
pub mod token;
pub mod view;

pub use certificate::{Certificate, fingerprint};
pub use data_dir::{DataDir, DataDirError};
pub use token::{JoinSecret, JoinToken};
pub use view::View;
