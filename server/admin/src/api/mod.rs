//! The JSON bodies of version 1 of the admin API, one module for each group of routes.
//!
//! Releases only add fields, and readers ignore fields that they do not know, so nodes and clients of different releases
//! understand each other.

pub mod access_keys;
pub mod availability;
pub mod backup;
pub mod bucket_types;
pub mod capabilities;
pub mod certificates;
pub mod cluster;
pub mod delegations;
pub mod dynamodb;
pub mod feeds;
pub mod forks;
pub mod hooks;
pub mod hot_keys;
pub mod jobs;
pub mod links;
pub mod logs;
pub mod master_keys;
pub mod network;
pub mod peers;
pub mod quotas;
pub mod registers;
pub mod repair;
pub mod s3;
pub mod search;
pub mod security;
pub mod staleness;
pub mod status;
pub mod store;
pub mod vitals;
pub mod workers;
