//! The admin listener of a node: the routes of [`crate::api`], metrics, health checks and the admin page.
//!
//! [`AdminServer`] runs it. [`StatusVnode`] is the service through which nodes fetch each other's status.

mod admin;
mod backup;
mod bucket_types;
mod cluster;
mod forks;
pub(crate) mod gate;
mod hints;
mod links;
mod listener;
pub(crate) mod local_socket;
mod node;
mod object;
mod page;
mod quotas;
mod repair;
mod security;
mod server;
mod settings;
mod vitals;
mod warnings;
mod word;

pub use server::{AdminServer, StartedNode};
pub use word::{StatusCache, StatusVnode};
