//! `rondel store accept-loss`: gives up on lost ranges and corrupt rows that no replica can rebuild.

use super::{Target, advised};
use crate::{
    failure::failure,
    output::{Output, Report, counted},
    rt,
};
use clap::Args;
use indicatif::HumanCount;
use rondel_core::env::Env;
use serde::Serialize;
use std::io::{self, Write};

/// Whose loss to accept.
///
/// A node that has lost a part of its store gets it back from the other members, and answers nothing about a key that it
/// may have lost until then. So it is with rows that are damaged on disk. Where no other member has a copy it would wait
/// for ever. After this command such a key reads as never written. Do not use it while another member has copies: start
/// that member.
#[derive(Args, Debug)]
pub(crate) struct Options {
    #[command(flatten)]
    target: Target,
}

/// Accepts the loss, and reports its extent.
pub(crate) fn run(options: &Options, output: Output) -> anyhow::Result<()> {
    let store = options.target.open()?;
    let accepted = rt::single_threaded()?.block_on(async {
        let env = Env::production();
        let lacking_ppm = store.accept_loss(&env).await?;
        let discarded = store.discard_corrupt_rows(&env).await?;
        Ok(LossReport { lacking_ppm, damaged_rows: discarded.rows, corrupt_files: discarded.corrupt_files })
    });
    let report = advised(accepted)?;

    output.report(&report)?;
    if report.corrupt_files > 0 {
        return Err(failure(
            format!("new corruption in {} was not accepted", counted(report.corrupt_files, "data file")),
            "start the node, so that it repairs what it can; repeat this command if `rondel doctor` then reports data-lost",
        ));
    }
    Ok(())
}

#[derive(Serialize)]
struct LossReport {
    /// The share of the ring that was in lost ranges, in millionths.
    lacking_ppm: u64,
    /// Corrupt rows that were removed.
    damaged_rows: u64,
    /// Data files whose corruption the node had not found yet.
    corrupt_files: u64,
}

impl Report for LossReport {
    fn text(&self, out: &mut dyn Write) -> io::Result<()> {
        let Self { lacking_ppm, damaged_rows, corrupt_files } = *self;
        if corrupt_files == 0 && lacking_ppm == 0 && damaged_rows == 0 {
            return writeln!(out, "the store has lost no data: nothing was changed");
        }
        if lacking_ppm > 0 {
            let percent = lacking_ppm as f64 / 1e4;
            writeln!(
                out,
                "accepted: in {percent:.1} % of the ring, missing keys now count as never written"
            )?;
        }
        match damaged_rows {
            0 => {}
            1 => writeln!(out, "accepted: 1 corrupt row now counts as never written")?,
            more => writeln!(out, "accepted: {} corrupt rows now count as never written", HumanCount(more))?,
        }

        // The store alone does not show whether the cluster uses transactions.
        if lacking_ppm > 0 || damaged_rows > 0 {
            writeln!(out, "in a cluster that uses transactions, this can leave half a transaction")?;
        }
        Ok(())
    }
}
