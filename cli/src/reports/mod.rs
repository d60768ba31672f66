//! Renders responses of the admin API as text for the terminal, one module for each module of [`rondel_admin::api`].

mod bucket_types;
pub(crate) mod cluster;
mod dynamodb;
mod forks;
mod links;
pub(crate) mod network;
pub(crate) mod quotas;
mod registers;
mod repair;
pub(crate) mod s3;
pub(crate) mod security;
pub(crate) mod status;
pub(crate) mod workers;
