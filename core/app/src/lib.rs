//! The frame of a program on `rondel-core`: your `main` is one line.
//!
//! ```no_run
//! use rondel_app::prelude::*;
//!
//! #[wire]
//! #[derive(Default, Mergeable)]
//! struct Count {
//!     total: Counter,
//! }
//!
//! #[table("count")]
//! impl Count {
//!     #[update(1)]
//!     fn add(&mut self, amount: u64, ctx: &mut Ctx<Self>) -> Result<u64, Refusal> {
//!         self.total.add(amount, ctx)
//!     }
//!
//!     #[read]
//!     fn total(&self) -> u64 {
//!         self.total.get()
//!     }
//! }
//!
//! fn main() -> ExitCode {
//!     app().args(&[]).table::<Count>(Durable).run(async |node| {
//!         let counts = node.table::<Count>();
//!         counts.add("visits", 1).await?;
//!         println!("{}", counts.total("visits").await?);
//!         Ok(())
//!     })
//! }
//! ```
//!
//! The program then has the flags of a node (`--help` lists them), which may also stand in its environment or in a file:
//!
//! ```text
//! count --data a --found 3                    prints the token with which others join
//! count --data b --port 7410 --join TOKEN     7410 for requests, 7411 for transfers, 7412 for HTTP
//! count --data a token | status | commit | leave    asks the node that runs there
//! count --data a cluster --help               lists the commands that remove, replace and recover members
//! ```
//!
//! Core itself prints nothing, reads no environment and ends no process. Whoever wants another frame builds it on
//! [`Cluster::builder`](rondel_core::Cluster::builder).

mod commands;
mod http;
#[doc(hidden)]
pub mod log_filter;
mod program;
mod run;
mod settings;
mod socket;
mod text_file;

pub use run::Running;

use rondel_core::{
    node::{Builder, NodeConfig},
    table::Entry,
    vnode::{BoxError, Storage, Vnode},
};

/// What a program uses: everything of `rondel_core::prelude`, and the frame.
pub mod prelude {
    pub use crate::{App, Result, Running, app};
    pub use rondel_core::prelude::*;
    pub use std::process::ExitCode;
}

/// The result of a program, or of whatever has another error.
pub type Result<T = (), E = BoxError> = std::result::Result<T, E>;

/// A program around a node. See the [crate's documentation](crate).
#[must_use = "nothing happens before `run`"]
pub struct App {
    /// How the node is set up; from the command line if not given.
    config: Option<NodeConfig>,
    /// The names of the program's own arguments, if it has declared them.
    args: Option<Vec<String>>,
    parts: Vec<Box<dyn FnOnce(Builder) -> Builder>>,
}

impl std::fmt::Debug for App {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        out.debug_struct("App").field("config", &self.config).finish_non_exhaustive()
    }
}

/// A program that takes its settings from its command line, from its environment, and from the file that `--config` names;
/// in this order.
pub fn app() -> App {
    App { config: None, args: None, parts: Vec::new() }
}

impl App {
    /// A program whose node is set up like this. It reads no command line.
    pub fn of(config: NodeConfig) -> Self {
        Self { config: Some(config), args: None, parts: Vec::new() }
    }

    /// Declares the program's own arguments ([`Running::args`]): `&["ROOM", "NAME"]`, or `&[]` for none.
    ///
    /// Any other number of arguments is then an error before the node starts, so a mistyped command cannot found a cluster.
    /// Without a declaration, only arguments that resemble a command are refused.
    pub fn args(mut self, names: &[&str]) -> Self {
        self.args = Some(names.iter().map(ToString::to_string).collect());
        self
    }

    /// Adds a table.
    pub fn table<E: Entry>(self, storage: Storage) -> Self {
        self.with(move |node| node.table::<E>(storage))
    }

    /// Adds a service.
    pub fn service<V: Vnode>(self, config: V::Config) -> Self {
        self.with(move |node| node.service::<V>(config))
    }

    /// Sets up whatever else core's builder can.
    pub fn with(mut self, more: impl FnOnce(Builder) -> Builder + 'static) -> Self {
        self.parts.push(Box::new(more));
        self
    }
}

/// The programs in the guide for builders compile, and run where they can.
#[cfg(doctest)]
#[doc = include_str!("../../../docs/building-on-core.md")]
mod building_on_core {}

#[cfg(doctest)]
#[doc = include_str!("../../../docs/core-in-detail.md")]
mod core_in_detail {}
