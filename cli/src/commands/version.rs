//! `rondel version`: which build this is, and which stored formats it reads.

use crate::output::{Output, Report};
use serde::Serialize;
use std::io::{self, Write};

/// The commit of this build, unless its sources had no history.
pub(super) const COMMIT: Option<&str> = option_env!("BUILD_COMMIT");

pub(super) fn run(output: Output) -> anyhow::Result<()> {
    let formats = Formats {
        data_files: rondel_core::store::FORMAT_MAX,
        cluster_state: rondel_core::membership::forming::FORMAT_READ,
        backups: rondel_backup::FORMAT_MAX,
        search_indexes: rondel_search::INDEX_FORMAT,
    };

    Ok(output.report(&Build {
        version: env!("CARGO_PKG_VERSION"),
        commit: COMMIT,
        profile: env!("BUILD_PROFILE"),
        target: env!("BUILD_TARGET"),
        formats,
    })?)
}

#[derive(Serialize)]
struct Build {
    version: &'static str,
    commit: Option<&'static str>,
    profile: &'static str,
    target: &'static str,
    formats: Formats,
}

/// The newest format of each kind. A build reads all older ones too.
#[derive(Serialize)]
struct Formats {
    data_files: u128,
    cluster_state: u32,
    backups: u32,
    search_indexes: u32,
}

impl Report for Build {
    fn text(&self, out: &mut dyn Write) -> io::Result<()> {
        writeln!(out, "rondel {}", self.version)?;
        writeln!(out, "commit          {}", self.commit.unwrap_or("unknown"))?;
        writeln!(out, "profile         {}", self.profile)?;
        writeln!(out, "target          {}", self.target)?;

        writeln!(out, "data files      formats 1 to {}", self.formats.data_files)?;
        writeln!(out, "cluster state   formats 1 to {}", self.formats.cluster_state)?;
        writeln!(out, "backups         formats 1 to {}", self.formats.backups)?;
        writeln!(out, "search indexes  formats 1 to {}", self.formats.search_indexes)
    }
}
