//! An application framework for `rondel-core`: flags, logging, metrics, signals and admin commands in a one-line
//! `main`.
//!
//! ```no_run
//! use rondel_app::prelude::*;
//!
//! #[wire]
//! #[derive(Default)]
//! struct Count {
//!     total: u64,
//! }
//!
//! #[entity("counts")]
//! impl Count {
//!     #[call(1)]
//!     fn add(&mut self, amount: u64) -> u64 {
//!         self.total += amount;
//!         self.total
//!     }
//! }
//!
//! fn main() -> ExitCode {
//!     app().args(&[]).entity::<Count>().run(async |node| {
//!         println!("{}", node.entities::<Count>().add("visits", 1).await?);
//!         Ok(())
//!     })
//! }
//! ```
//!
//! The program accepts a node's flags (see `--help`), which can also be set in the environment or in a file:
//!
//! ```text
//! count --data a --found 3                    prints the token with which others join
//! count --data b --port 7410 --join TOKEN     7410 for requests, 7411 for transfers, 7412 for HTTP
//! count --data a token | status | commit | leave    asks the node that runs there
//! count --data a cluster --help               lists the commands that remove, replace and recover members
//! count --data a cluster backup create FILE    saves all durable data
//! count --data a cluster task list             also: retry, cancel
//! ```
//!
//! A program with entities or [registers](rondel_core::register) may also need these after a failure:
//!
//! ```text
//! count --data a cluster confirm --unsafe               lets restarted nodes vote while another voter is down
//! count --data a cluster commit --give-up-consistent    commits a plan that removes most replicas of some registers
//! count --data a cluster accept-loss [--dry-run]        makes registers available that have lost most replicas
//! ```
//!
//! Core itself prints nothing, reads no environment variables and never exits the process. To embed a node without this
//! framework, use [`Cluster::builder`](rondel_core::Cluster::builder).

mod advertise;
mod backup_file;
mod commands;
#[doc(hidden)]
pub mod escape;
mod flag;
mod founding;
mod gauges;
mod http;
mod linger;
#[doc(hidden)]
pub mod log_filter;
#[doc(hidden)]
pub mod log_queue;
mod program;
mod recorder;
mod run;
mod serve;
mod settings;
mod socket;
mod text_file;

/// The HTTP framework of [`Running::serve_http`]. This crate's feature `ws` adds WebSockets to it.
pub use axum;
pub use flag::Flag;
/// The macros for the program's own metrics, which appear on `/metrics` unless it installs its own global recorder.
pub use metrics;
pub use run::Running;

use flag::AnyFlag;
use rondel_core::{
    entity::Entity,
    node::{Builder, NodeConfig},
    table::Entry,
    vnode::{BoxError, Storage, Vnode},
};
use std::{fmt::Display, str::FromStr, time::Duration};

/// The usual imports of a program: `rondel_core::prelude` and this crate's main items.
pub mod prelude {
    pub use crate::{App, Result, Running, app};
    pub use rondel_core::prelude::*;
    pub use std::process::ExitCode;
}

/// A result whose error type defaults to a boxed error.
pub type Result<T = (), E = BoxError> = std::result::Result<T, E>;

/// A builder for a program that runs a node. See the [crate's documentation](crate).
#[must_use = "nothing happens before `run`"]
pub struct App {
    /// The node's configuration. Read from the command line if `None`.
    config: Option<NodeConfig>,
    /// The names of the program's own arguments, if it has declared them.
    args: Option<Vec<String>>,
    flags: Vec<Box<dyn AnyFlag>>,
    parts: Vec<Box<dyn FnOnce(Builder) -> Builder>>,
    http_grace: Duration,
}

impl std::fmt::Debug for App {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        out.debug_struct("App").field("config", &self.config).finish_non_exhaustive()
    }
}

/// Creates a program that reads its settings from the command line, the environment and the `--config` file, in that
/// order of precedence.
pub fn app() -> App {
    App { config: None, args: None, flags: Vec::new(), parts: Vec::new(), http_grace: serve::GRACE_DEFAULT }
}

impl App {
    /// Creates a program with a fixed node configuration. It ignores the command line.
    pub fn of(config: NodeConfig) -> Self {
        Self { config: Some(config), ..app() }
    }

    /// Declares the program's own arguments ([`Running::args`]): `&["ROOM", "NAME"]`, or `&[]` for none.
    ///
    /// Any other number of arguments is then rejected before the node starts, so a mistyped command cannot bootstrap a
    /// cluster. Without a declaration, only arguments that resemble a command are rejected.
    pub fn args(mut self, names: &[&str]) -> Self {
        self.args = Some(names.iter().map(ToString::to_string).collect());
        self
    }

    /// Declares a flag of the program. `--help` lists it, and an invalid value is refused before the node starts.
    ///
    /// # Panics
    /// If the name is not a word like `batch-size`, or if the node or the program already has such a flag.
    pub fn flag<T: FromStr<Err: Display> + Display + Clone + 'static>(mut self, flag: &Flag<T>) -> Self {
        let name = flag.name();
        let is_word =
            name.split(['-', '_']).all(|part| !part.is_empty() && part.chars().all(char::is_alphanumeric));
        assert!(is_word, "`{name}` cannot name a flag: use a word like `batch-size`");
        assert!(
            settings::names(&self.flags).chain(["help"]).all(|taken| taken != name),
            "--{name} exists already"
        );

        self.flags.push(Box::new(flag.clone()));
        self
    }

    /// Sets how long [`Running::serve_http`] waits for the requests in flight when the program must stop. Default: 5 s.
    /// The program as a whole has 30 s.
    pub fn http_grace(mut self, grace: Duration) -> Self {
        self.http_grace = grace;
        self
    }

    /// Gives the node's handlers a value of the program. See [`Builder::context`].
    pub fn context<T: Send + Sync + 'static>(self, value: T) -> Self {
        self.with(move |node| node.context(value))
    }

    /// Adds an entity type. See [`Builder::entity`].
    pub fn entity<E: Entity>(self) -> Self {
        self.with(Builder::entity::<E>)
    }

    /// Adds a table.
    pub fn table<E: Entry>(self, storage: Storage) -> Self {
        self.with(move |node| node.table::<E>(storage))
    }

    /// Adds a service.
    pub fn service<V: Vnode>(self, config: V::Config) -> Self {
        self.with(move |node| node.service::<V>(config))
    }

    /// Applies any other setting to core's builder.
    pub fn with(mut self, more: impl FnOnce(Builder) -> Builder + 'static) -> Self {
        self.parts.push(Box::new(more));
        self
    }
}

/// Runs the examples of the builders' reference pages as doctests. The guide's code is the example `tea-time`.
#[cfg(doctest)]
#[doc = include_str!("../../../docs/building/tables.md")]
mod tables {}

#[cfg(doctest)]
#[doc = include_str!("../../../docs/building/entities.md")]
mod entities {}

#[cfg(doctest)]
#[doc = include_str!("../../../docs/building/deploying.md")]
mod deploying {}

#[cfg(doctest)]
#[doc = include_str!("../../../docs/building/vnodes.md")]
mod vnodes {}

#[cfg(doctest)]
#[doc = include_str!("../../../README.md")]
mod readme {}
