//! Gets and puts of a small data set, on two binaries in turn.

use super::Options;
use crate::bench::{
    WARMUP,
    client::{CONNECTIONS, DataKind, Load},
    cluster::{Plan, with_cluster},
    measure::measure,
    spread::{Spread, three_digits},
};
use anyhow::Context as _;
use std::path::Path;
use xtask::ends::Ends;

/// Each load's name and share of gets. The puts come first, because they fill the store.
const LOADS: [(&str, f64); 2] = [("put", 0.0), ("get", 1.0)];

pub(super) async fn run(
    options: &Options,
    plan: &Plan,
    baseline: &Path,
    ends: &mut Ends,
) -> anyhow::Result<()> {
    let mut sides = [("binary", &*plan.program), ("baseline", baseline)];
    let mut measured = Vec::new();
    for round in 0..options.runs {
        for (side, program) in sides {
            with_cluster(&Plan { program: program.to_owned(), ..plan.clone() }, ends, async |cluster| {
                for (name, read_share) in LOADS {
                    let load = Load {
                        read_share,
                        rate: None,
                        warmup: WARMUP,
                        seconds: options.seconds,
                        keys: 10_000,
                        seed: round.into(),
                        connections: CONNECTIONS,
                        of: DataKind::Values,
                    };
                    let figures = measure(baseline, &cluster, load).await?;

                    let [cpu, rate] = [figures.nodes_cpu_us, figures.ops_per_s].map(three_digits);
                    println!(
                        "small, {side}, {name}: {cpu} µs of CPU, {rate} a second, faults {:?}",
                        figures.faults
                    );
                    measured.push(((side, name), figures.nodes_cpu_us));
                }
                Ok(())
            })
            .await?;
        }
        // A drift in the machine's speed must favour neither side.
        sides.reverse();
    }

    for (name, _) in LOADS {
        let spread =
            |side| Spread::of(measured.iter().filter(|(of, _)| *of == (side, name)).map(|(_, us)| *us));
        let (new, old) = spread("binary").zip(spread("baseline")).context("nothing was measured")?;
        println!("small, {name}: {new} µs of CPU against {old}, or {:.2} x", new.median / old.median);
    }
    Ok(())
}
