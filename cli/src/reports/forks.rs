//! The text of `rondel cluster resolve-fork`.

use crate::output::Report;
use rondel_admin::api::forks::{Difference, ForkResolution};
use std::io::{self, Write};

impl Report for ForkResolution {
    fn text(&self, out: &mut dyn Write) -> io::Result<()> {
        let (is, keeps) = if self.dry_run { ("would be", "would keep") } else { ("is", "keeps") };
        writeln!(out, "the cluster {keeps} the state of {}", self.kept)?;
        for branch in &self.dropped {
            let (nodes, entries) = (branch.nodes.join(", "), branch.entries);
            writeln!(out, "the branch of {nodes} {is} dropped; changes on it since the fork: {entries}")?;
            for Difference { what, in_kept, in_dropped, dropped_properties, .. } in &branch.differences {
                let how = match (in_kept, in_dropped) {
                    (false, _) => "only on the dropped branch",
                    (_, false) => "only on the kept branch",
                    (true, true) => "differs",
                };
                let was =
                    dropped_properties.as_ref().map(|json| format!("; it had {json}")).unwrap_or_default();
                writeln!(out, "  {}: {how}{was}", what.escape_debug())?;
            }
        }
        if self.dropped.is_empty() {
            writeln!(out, "no node of another branch has answered, so its changes cannot be listed")?;
        }
        if !self.pending.is_empty() {
            writeln!(out, "these adopt that state when they are back: {}", self.pending.join(", "))?;
        }
        if !self.to_restart.is_empty() {
            writeln!(out, "restart these with their data: {}", self.to_restart.join(", "))?;
        }
        match self.dry_run {
            true => writeln!(out, "nothing was changed"),
            false => writeln!(out, "repeat the dropped changes that you still want"),
        }
    }
}
