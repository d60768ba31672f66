//! Guards against changing the wrong cluster: a profile can choose one without a trace on the command line.

use super::{Addresses, output};
use crate::{
    cluster_file::{DIR_DEFAULT, read_cluster_file},
    failure::{Kind, failure_of},
    output::shell_word,
};
use clap::ArgMatches;
use std::{
    path::Path,
    sync::{Once, OnceLock},
};

/// The effect of the command that this process runs.
static DECLARED: OnceLock<CommandEffect> = OnceLock::new();
/// A command may resolve several kinds of listener, but names its cluster once.
static ANNOUNCED: Once = Once::new();

/// What a command does to its cluster.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum CommandEffect {
    Reads,
    #[default]
    Changes,
    /// It deletes data in bulk.
    Erases,
}

impl CommandEffect {
    /// Classifies a command line. A command that is not listed here counts as a change, which is the safe mistake.
    pub(crate) fn of(mut matches: &ArgMatches) -> Self {
        let mut path = Vec::new();
        while let Some((name, inner)) = matches.subcommand() {
            path.push(name);
            matches = inner;
        }
        let has = |id: &str| matches.ids().any(|given| given.as_str() == id);

        match path[..] {
            _ if has("dry_run") && matches.get_flag("dry_run") => Self::Reads,
            ["kv", "erase"] => Self::Erases,
            ["kv", "import" | "migrate"] if matches.get_flag("verify") => Self::Reads,
            ["kv", "ttl"] if !has("life") => Self::Reads,
            ["log", "level"] if !has("level") && !matches.get_flag("reset") => Self::Reads,
            [.., "get" | "list" | "show" | "status" | "verify"]
            | ["kv", "export" | "query" | "range" | "watch"]
            | ["doctor" | "jobs" | "link" | "mapreduce" | "search" | "shell"]
            | ["support-bundle" | "top" | "transfers" | "usage"]
            | ["cluster", "may-stop" | "members" | "plan"]
            | ["security", "ca" | "delegations" | "grants" | "keys"]
            | ["security", "permissions" | "preview" | "sources" | "users"]
            | ["backup", "create"]
            | ["hook", "test"]
            | ["log", "slow"] => Self::Reads,
            _ => Self::Changes,
        }
    }

    /// Makes this the effect of the process's command.
    pub(crate) fn declare(self) {
        DECLARED.get_or_init(|| self);
    }
}

/// Names the profile `name` on standard error, unless the command only reads. Its `addresses` must be normalized.
///
/// # Errors
/// The command erases, only the default chose the profile, and the user may have meant a running local cluster.
pub(super) fn announce_profile(name: &str, addresses: &Addresses, is_default: bool) -> anyhow::Result<()> {
    let Some(effect) = DECLARED.get().filter(|effect| **effect != CommandEffect::Reads) else {
        return Ok(());
    };
    let addresses = [&addresses.url[..], &addresses.hosts[..], &addresses.admin[..]].concat();
    let profile = format!("profile `{name}` ({})", addresses.join(", "));

    if !is_default || !is_other_cluster_running(&addresses) {
        ANNOUNCED.call_once(|| output().note(format!("using the {profile}")));
        return Ok(());
    }

    let local = format!("the local cluster in ./{DIR_DEFAULT}");
    let advice = format!("choose with --profile {} or --dir {DIR_DEFAULT}", shell_word(name));
    if *effect == CommandEffect::Erases {
        let message = format!("this could mean the default {profile} or {local}, so nothing was deleted");
        return Err(failure_of(Kind::Usage, message, advice));
    }

    ANNOUNCED.call_once(|| output().warn(format!("using the default {profile}, not {local}; {advice}")));
    Ok(())
}

/// Whether a local cluster runs that has none of these addresses. One whose file is unreadable may.
fn is_other_cluster_running(addresses: &[String]) -> bool {
    let Ok(cluster) = read_cluster_file(Path::new(DIR_DEFAULT)) else { return true };
    let nodes = cluster.map(|cluster| cluster.nodes).unwrap_or_default();

    let is_named = |listener: &String| {
        addresses.iter().any(|address| address.replace("localhost:", "127.0.0.1:") == *listener)
    };
    let mut listeners = nodes.iter().flat_map(|node| node.http.iter().chain([&node.pb, &node.admin]));
    nodes.iter().any(|node| node.pid.is_some()) && !listeners.any(is_named)
}

#[cfg(test)]
mod tests {
    use super::CommandEffect::{Changes, Erases, Reads};
    use crate::args;

    #[test]
    fn the_effect_depends_on_the_command_and_its_flags() {
        for (line, effect) in [
            ("kv erase b --all", Erases),
            ("kv erase b --all --dry-run", Reads),
            ("kv ls b", Reads),
            ("kv del b get", Changes),
            ("kv ttl b k", Reads),
            ("kv ttl b k 1h", Changes),
            ("kv import f", Changes),
            ("kv import f --verify", Reads),
            ("log level", Reads),
            ("log level debug", Changes),
            ("search i q", Reads),
            ("search delete i", Changes),
        ] {
            assert_eq!(args::parse(format!("rondel {line}").split(' ')).unwrap().effect, effect, "{line}");
        }
    }
}
