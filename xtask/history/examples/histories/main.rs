//! The Rust parts of `cargo xtask histories`: the driver of the Rust client, and the checker. `xtask/netns/histories`
//! runs both.

#![expect(clippy::print_stdout, reason = "a command-line tool")]

mod driver;
mod verdict;

use anyhow::bail;
use std::{env, path::Path};

fn main() -> anyhow::Result<()> {
    let arguments: Vec<String> = env::args().skip(1).collect();
    match &arguments[..] {
        [task, routes] if task == "drive" => driver::run(serde_json::from_str(routes)?),
        [task, file] if task == "check" => verdict::run(Path::new(file)),
        _ => bail!("usage: histories drive ROUTES | histories check FILE"),
    }
}
