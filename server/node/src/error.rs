//! Startup errors of a node.

use rondel_core::{membership::token::TokenError, node::StartError, ring::BitsError};
use rondel_kv::PropsError;
use rondel_server::{s3_delivery::RemoteConfigError, tls::TlsError, webhooks::WebhookConfigError};
use std::{
    io,
    net::{IpAddr, SocketAddr},
    path::PathBuf,
};

/// A node could not be started.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum NodeError {
    /// A TCP listener can't be opened.
    #[error("cannot listen on {address} ({key})")]
    Listen {
        /// The configuration key of the address.
        key: &'static str,
        /// The address.
        address: SocketAddr,
        /// The cause.
        source: io::Error,
    },
    /// The configured certificates can't be used.
    #[error("cannot set up TLS for clients")]
    Tls(#[source] TlsError),
    /// The audit log can't be opened.
    #[error("cannot write the audit log (audit.file)")]
    Audit(#[source] io::Error),
    /// The data directory is relative, and the working directory is unknown.
    #[error("cannot determine the working directory")]
    WorkingDir(#[source] io::Error),
    /// The properties of the default bucket type contradict each other or the cluster.
    #[error("invalid properties of the default bucket type (buckets.default)")]
    DefaultType(#[source] PropsError),
    /// No ring has the configured number of partitions.
    #[error(transparent)]
    Partitions(BitsError),
    /// The file with the join token can't be read.
    #[error("cannot read the join token from {from}")]
    TokenUnreadable {
        /// The file.
        from: String,
        /// The cause.
        source: io::Error,
    },
    /// The join token is malformed.
    #[error("the text of {from} can't be used")]
    TokenInvalid {
        /// The file or configuration key with the token.
        from: String,
        /// The cause.
        source: TokenError,
    },
    /// The node has a loopback address, and its cluster has members on other machines.
    #[error("the cluster has members on other machines, such as {member}, and this node would be at {own}")]
    LoopbackOnly {
        /// A member on another machine.
        member: SocketAddr,
        /// The node's loopback address.
        own: IpAddr,
        /// The port of `listen.cluster`.
        cluster_port: u16,
        /// The port of `listen.bulk`.
        bulk_port: u16,
    },
    /// The data directory holds no member, and the configuration says neither to bootstrap a cluster nor to join one.
    #[error("there is no node in {} (the file `decided` is missing), and the configuration does not say \
         whether to start a cluster or to join one", dir.display())]
    NoOrigin {
        /// The data directory.
        dir: PathBuf,
    },
    /// The data directory holds no member, but an existing cluster expects one at the node's address.
    #[error(
        "there is no node in {} (the file `decided` is missing), but a cluster expects one: {peer} tries \
         to reach a member of its cluster at {address}",
        dir.display()
    )]
    MemberExpected {
        /// The data directory.
        dir: PathBuf,
        /// The peer that tried to connect.
        peer: SocketAddr,
        /// The node's address.
        address: SocketAddr,
    },
    /// The store, the transport or joining the cluster has failed.
    #[error("cannot start the node in {}", dir.display())]
    Start {
        /// The data directory.
        dir: PathBuf,
        /// The cause.
        source: Box<StartError>,
    },
    /// The join token for the other initial members can't be saved.
    #[error("cannot write {}", path.display())]
    TokenUnwritable {
        /// The file.
        path: PathBuf,
        /// The cause.
        source: io::Error,
    },
    /// The files of a node that has left its cluster can't be erased.
    #[error("cannot reuse {}, whose node has left its cluster", dir.display())]
    Erase {
        /// The data directory.
        dir: PathBuf,
        /// The cause.
        source: io::Error,
    },
    /// A file of a webhook target can't be used.
    #[error(transparent)]
    Webhook(WebhookConfigError),
    /// A setting of an S3 remote can't be used.
    #[error(transparent)]
    S3Remote(RemoteConfigError),
    /// The configuration advertises a host name that the program has not resolved.
    #[error("the advertised name {name} is not resolved: call `Config::resolve_names` first")]
    Unresolved {
        /// The host name.
        name: String,
    },
}
