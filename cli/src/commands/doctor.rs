//! `rondel doctor`: cluster diagnostics. Lists findings with their remedies, most severe first.

use super::status;
use crate::{
    failure::{Kind, failure, kind},
    output::{Output, Report, message},
    reports::status::write_findings,
    rt,
    targets::AdminHosts,
};
use clap::Args;
use rondel_admin::rules::{Finding, Severity};
use serde::Serialize;
use std::io::{self, Write};

/// Whom to ask.
#[derive(Args, Debug)]
pub(crate) struct Options {
    #[command(flatten)]
    hosts: AdminHosts,
}

/// The findings for a cluster.
#[derive(Serialize)]
struct Diagnosis {
    findings: Vec<Finding>,
}

impl Report for Diagnosis {
    fn text(&self, out: &mut dyn Write) -> io::Result<()> {
        if self.findings.is_empty() {
            return writeln!(out, "no problems found");
        }
        write_findings(&self.findings, out)
    }
}

/// Reports all findings, and fails if any requires action.
pub(crate) fn run(options: &Options, output: Output) -> anyhow::Result<()> {
    let findings = match rt::single_threaded()?.block_on(status::status_of(&options.hosts)) {
        Ok(told) => told.findings,
        Err(error) if kind(&error) == Kind::Unavailable => vec![Finding::nobody_answers(message(&error))],
        Err(error) => return Err(error),
    };
    let diagnosis = Diagnosis { findings };
    output.report_outcome(&diagnosis)?;
    match diagnosis.findings.iter().filter(|finding| finding.severity < Severity::Note).count() {
        0 => Ok(()),
        1 => Err(failure("one finding needs attention", "follow its advice")),
        more => Err(failure(format!("{more} findings need attention"), "begin with the first")),
    }
}
