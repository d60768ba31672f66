//! `rondel staleness`: the probability of a stale read for each R and W, as predicted and as a probe observes it.

use super::cluster;
use crate::{
    admin_client,
    output::{Output, Report, Table, counted, one_line, wrapped},
    rt,
    targets::AdminHosts,
};
use clap::Args;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use rondel_admin::api::staleness::{
    PROBE_SECONDS_DEFAULT, PROBE_SECONDS_MAX, ProbeResult, Staleness, StartProbe,
};
use std::{
    io::{self, Write},
    time::Duration,
};

/// The time that a node gets beyond a probe's duration, for the last trials and the prediction.
const PROBE_MARGIN: Duration = Duration::from_secs(20);
/// Fewer samples can't show a 99.9th percentile.
const SAMPLES_FOR_P999: u64 = 1_000;

/// Arguments of `rondel staleness`.
#[derive(Args, Debug)]
pub(crate) struct Options {
    /// Use only the writes of this bucket type [default: all writes with the default type's n_val]
    #[arg(long = "type", value_name = "TYPE")]
    kind: Option<String>,
    /// Also write keys that expire after a minute, read them back, and show how often the reads were stale
    #[arg(long)]
    probe: bool,
    /// Duration of the probe, in seconds
    #[arg(
        long,
        value_name = "SECONDS",
        requires = "probe",
        default_value_t = PROBE_SECONDS_DEFAULT,
        value_parser = clap::value_parser!(u64).range(1..=PROBE_SECONDS_MAX)
    )]
    seconds: u64,
    #[command(flatten)]
    hosts: AdminHosts,
}

pub(crate) fn run(options: &Options, output: Output) -> anyhow::Result<()> {
    let staleness = rt::single_threaded()?.block_on(async {
        if options.probe {
            output.note(format!("probing for {} s", options.seconds));
            return probe(options).await;
        }
        let query = options
            .kind
            .as_ref()
            .map(|kind| format!("?type={}", utf8_percent_encode(kind, NON_ALPHANUMERIC)));
        cluster::get(&options.hosts, &format!("/v1/staleness{}", query.unwrap_or_default())).await
    })?;
    Ok(output.report(&staleness)?)
}

async fn probe(options: &Options) -> anyhow::Result<Staleness> {
    let (path, body) = ("/v1/staleness/probe", StartProbe::new(options.kind.clone(), options.seconds));
    let client =
        admin_client::from_environment()?.with_timeout(Duration::from_secs(options.seconds) + PROBE_MARGIN);
    let post = async |host: &str| client.post(host, path, &body).await.map_err(admin_client::explain);
    cluster::first(&options.hosts, path, post).await
}

impl Report for Staleness {
    fn text(&self, out: &mut dyn Write) -> io::Result<()> {
        let of = self.kind.as_ref().map(|kind| format!("type {}, ", one_line(kind))).unwrap_or_default();
        let (n, samples, minutes) = (self.n, counted(self.samples, "sampled write"), self.window_s / 60);
        writeln!(out, "{of}N={n}: {samples} of about {:.0} in the last {minutes} minutes", self.writes)?;
        let stale = ["STALE AT 0", "1 MS", "10 MS", "100 MS", "99.9 % VISIBLE"];
        let mut table = Table::new(["R", "W", "DW", "WRITE P50", "WRITE P99"].into_iter().chain(stale));
        for quorum in &self.quorums {
            let counts = [quorum.r, quorum.w, quorum.dw].map(|count| count.to_string()).into_iter();
            let latencies = [quorum.write_p50_us, quorum.write_p99_us].map(milliseconds);
            let stale = quorum.stale.iter().map(|point| percentage(point.probability));
            table.row(counts.chain(latencies).chain(stale).chain([milliseconds(quorum.visibility_p999_us)]));
        }
        table.write(out)?;
        for note in notes(self) {
            writeln!(out, "{}", wrapped(&note, ""))?;
        }
        self.probe.as_ref().map_or(Ok(()), |probe| write_probe(probe, out))
    }
}

fn notes(staleness: &Staleness) -> Vec<String> {
    let mut notes = Vec::new();
    if staleness.samples == 0 {
        notes.push("no prediction: it needs recent writes that all owners have acknowledged".into());
    } else if staleness.samples < SAMPLES_FOR_P999 {
        notes.push("with fewer than 1,000 samples, rare delays are probably missing".into());
    }
    if staleness.hinted_share > 0.0 {
        let share = percentage(staleness.hinted_share);
        notes.push(format!("{share} of the writes also went to a fallback, and can be stale at any R and W"));
    }
    if !staleness.missing.is_empty() {
        notes.push(format!("no samples from {}", one_line(&staleness.missing.join(", "))));
    }
    notes
}

fn write_probe(probe: &ProbeResult, out: &mut dyn Write) -> io::Result<()> {
    writeln!(out)?;
    let mut table =
        Table::new(["R", "W", "READ AFTER", "REAL DELAY", "READS", "STALE", "OBSERVED", "PREDICTED"]);
    for seen in &probe.observations {
        let observed = (seen.reads > 0).then(|| seen.stale as f64 / seen.reads as f64);
        let [observed, predicted] =
            [observed, seen.predicted].map(|share| share.map_or("-".into(), percentage));
        table.row([
            seen.r.to_string(),
            seen.w.to_string(),
            milliseconds(seen.after_us),
            if seen.reads > 0 { milliseconds(seen.real_after_us) } else { "-".into() },
            seen.reads.to_string(),
            seen.stale.to_string(),
            observed,
            predicted,
        ]);
    }
    table.write(out)?;
    let Some(error) = &probe.error else { return Ok(()) };
    writeln!(out, "{} failed, for example: {}", counted(probe.failed, "trial"), one_line(error))
}

fn milliseconds(us: u64) -> String {
    let decimals = match us {
        _ if us.is_multiple_of(1_000) => 0,
        ..1_000 => 2,
        1_000..10_000 => 1,
        10_000.. => 0,
    };
    format!("{:.decimals$} ms", us as f64 / 1e3)
}

/// Formats a probability. Only an impossible event prints as zero.
fn percentage(probability: f64) -> String {
    match probability * 100.0 {
        ..=0.0 => "0 %".into(),
        ..0.01 => "<0.01 %".into(),
        percent @ ..1.0 => format!("{percent:.2} %"),
        percent => format!("{percent:.1} %"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_small_probability_does_not_print_as_zero() {
        assert_eq!([0.0, 1e-7, 0.0012, 0.211].map(percentage), ["0 %", "<0.01 %", "0.12 %", "21.1 %"]);
        assert_eq!(
            [0, 240, 1_000, 2_510, 39_811].map(milliseconds),
            ["0 ms", "0.24 ms", "1 ms", "2.5 ms", "40 ms"]
        );
    }
}
