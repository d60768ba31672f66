//! Scripted scenarios on simulated clusters, with one module for each crate above `rondel-core`.
//!
//! They share one executable, so that generic code is compiled and linked once, and all cores stay busy until the last test.

mod allocator;
mod dt;
mod kv;
mod mapreduce;
mod pb_client;
mod s3;
mod search;
mod server;
