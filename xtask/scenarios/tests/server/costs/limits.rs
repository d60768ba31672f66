//! Compares counts with the tables `[costs.*]` of `xtask/budget.toml`, and lowers those on request.

use std::{collections::BTreeMap, env, fs};

/// The counts of one phase, by name.
pub(super) type Counts = BTreeMap<String, u64>;
/// The counts of each phase.
pub(super) type Costs = BTreeMap<String, Counts>;

const FILE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../budget.toml");
/// The tables are the end of the file.
const FIRST_TABLE: &str = "\n[costs.";
const TOLERANCE_PERCENT: u64 = 2;
/// A background job may fall into a phase or just miss it. These amounts cover that where 2 % of a small count do not.
const BACKGROUND: [(&str, u64); 3] = [("spawns", 50), ("syncs", 8), ("written_bytes", 16 << 10)];
/// Set this variable to lower the limits of the counts that have fallen, and to add the missing limits.
const LOWER: &str = "LOWER_BUDGET";

/// Prints all counts, and panics if one exceeds its limit by more than the tolerance.
#[expect(clippy::print_stdout, reason = "`--nocapture` shows the counts")]
pub(super) fn enforce(measured: &Costs) {
    let text = fs::read_to_string(FILE).unwrap();
    let (other_budgets, tables) = text.split_at(text.find(FIRST_TABLE).unwrap_or(text.len()));
    let mut file: BTreeMap<String, Costs> = toml::from_str(tables).unwrap();
    let mut limits = file.remove("costs").unwrap_or_default();

    if env::var_os(LOWER).is_some() {
        lower(&mut limits, measured);
        let tables = toml::to_string(&BTreeMap::from([("costs", &limits)])).unwrap();
        fs::write(FILE, format!("{other_budgets}\n{tables}")).unwrap();
    }

    println!("{:32}{:>12}{:>12}", "", "count", "limit");
    for (name, count, limit) in compare(measured, &limits) {
        println!("{name:32}{count:>12}{limit:>12}");
    }
    let excesses = excesses(measured, &limits);
    assert!(excesses.is_empty(), "over xtask/budget.toml by more than {TOLERANCE_PERCENT} %: {excesses:?}");
}

/// Lists each count with its name and its limit, which is 0 if it is missing.
fn compare<'a>(measured: &'a Costs, limits: &'a Costs) -> impl Iterator<Item = (String, u64, u64)> + 'a {
    measured.iter().flat_map(move |(phase, counts)| {
        counts.iter().map(move |(name, count)| {
            let limit = limits.get(phase).and_then(|limits| limits.get(name));
            (format!("{phase}.{name}"), *count, limit.copied().unwrap_or(0))
        })
    })
}

fn excesses(measured: &Costs, limits: &Costs) -> Vec<String> {
    let over = compare(measured, limits).filter(|(name, count, limit)| exceeds(name, *count, *limit));
    over.map(|(name, ..)| name).collect()
}

/// Ignores a fall within the tolerance, or the limits would creep down to the luckiest schedule.
fn lower(limits: &mut Costs, measured: &Costs) {
    for (phase, counts) in measured {
        for (name, &count) in counts {
            let limit = limits.entry(phase.clone()).or_default().entry(name.clone()).or_insert(count);
            if exceeds(name, *limit, count) {
                *limit = count;
            }
        }
    }
}

fn exceeds(name: &str, count: u64, limit: u64) -> bool {
    let background = BACKGROUND.iter().find(|(of, _)| name.ends_with(of)).map_or(0, |(_, amount)| *amount);
    count > limit + background.max(limit * TOLERANCE_PERCENT / 100)
}

fn costs(counts: &[(&str, u64)]) -> Costs {
    let counts = counts.iter().map(|(name, count)| ((*name).to_owned(), *count));
    Costs::from([("gets".to_owned(), counts.collect())])
}

#[test]
fn a_count_fails_above_the_tolerance_or_without_a_limit() {
    let limits = costs(&[("a", 1_000), ("b", 1_000)]);
    let measured = costs(&[("a", 1_020), ("b", 1_021), ("new", 100)]);
    assert_eq!(excesses(&measured, &limits), ["gets.b", "gets.new"]);
}

#[test]
fn lowering_never_raises_a_limit_and_ignores_noise() {
    let mut limits = costs(&[("fell", 1_000), ("noise", 1_000), ("rose", 1_000)]);
    lower(&mut limits, &costs(&[("fell", 900), ("new", 5), ("noise", 990), ("rose", 2_000)]));
    assert_eq!(limits, costs(&[("fell", 900), ("new", 5), ("noise", 1_000), ("rose", 1_000)]));
}
