//! The admin listener of a node: the routes of [`crate::api`], metrics, health checks and the admin page.
//!
//! [`AdminServer`] runs it. [`StatusVnode`] is the service through which nodes fetch each other's status.

mod admin;
mod admission;
mod ageing;
mod audit;
pub(crate) mod authorization;
mod availability;
mod backup;
mod backup_s3;
mod bucket_types;
mod cached_query;
mod capabilities;
mod certificate_status;
mod cluster;
mod confirmation;
mod data;
mod delegations;
mod discovery;
mod downgrades;
mod dynamodb;
mod exposure;
mod feeds;
mod forks;
mod gate;
mod gauges;
mod hints;
mod hooks;
mod hot_keys;
mod jobs;
mod key_file;
mod large_groups;
mod last_backup;
mod links;
mod listener;
pub(crate) mod local_socket;
mod logs;
mod master_keys;
mod methods;
mod network;
mod node;
mod page;
mod quotas;
mod registers;
mod repair;
mod retired_series;
mod s3;
mod s3_backlogs;
mod s3_replication;
mod search;
mod security;
mod server;
mod settings;
mod staleness;
mod status_rpc;
mod store;
mod unused_series;
mod vitals;
mod warnings;

#[doc(hidden)]
#[expect(deprecated, reason = "released paths stay")]
pub use backup::unguarded_backup_router;
pub use data::ListingPolicy;
pub use gate::ReadinessGate;
pub use key_file::{KeyFile, KeyFileError};
pub use logs::LogFilter;
#[doc(hidden)]
pub use server::simulated_router;
pub use server::{AdminServer, StartedNode};
pub use status_rpc::{StatusCache, StatusVnode};
