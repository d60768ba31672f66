//! Configuration and assembly of a Rondel node: core, its services, the client interfaces and the admin listener.
//!
//! Nothing here prints, reads the environment or handles signals: the program that runs the node does that.
//!
//! ```no_run
//! use rondel_core::env::Env;
//! use rondel_node::{StartingNode, config::{Config, Layers}};
//!
//! # async fn run(shutdown: impl Future<Output = ()>) -> Result<(), Box<dyn std::error::Error>> {
//! let mut layers = Layers::defaults();
//! layers.assignment("node.dir=/var/lib/rondel");
//! let env = Env::production();
//! let config = Config::from_layers(layers)?.resolve_names(&env).await;
//! let starting = StartingNode::new(&env, config, |path| std::fs::read_to_string(path))?;
//! let node = starting.start().await?;
//! let reason = node.run_until(shutdown).await;
//! node.stop(reason).await;
//! # Ok(())
//! # }
//! ```

#![forbid(unsafe_code)]

mod clients;
pub mod config;
mod error;
pub mod files;
mod listeners;
mod origin;
mod peers;
mod recorder;
mod retirement;
mod running;
mod services;
mod settings;
mod shortage;
mod starting;

pub use error::NodeError;
pub use peers::JoinLogin;
pub use running::{Node, StopReason};
pub use starting::{StartingNode, TOKEN_FILE};
