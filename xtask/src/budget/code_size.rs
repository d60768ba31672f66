//! The size of the machine code of each crate, from its symbol table.

use super::{Figures, stdout};
use crate::test_build::Artifacts;
use anyhow::ensure;
use std::{path::Path, process::Command};

/// The crates whose generics and futures count as core's.
const CORE: [&str; 5] =
    ["rondel_core", "rondel_membership", "rondel_replica", "rondel_ring", "rondel_transport"];

/// Returns the kilobytes of code in the binary, in each of our libraries, and of core's generics and futures in the other libraries.
pub(super) fn measure(product: &Artifacts) -> anyhow::Result<Figures> {
    let mut bytes = Figures::from([("binary".into(), CodeSize::of(product.program("rondel")?)?.total)]);

    for (name, file) in product.libraries().filter(|(name, _)| name.starts_with("rondel")) {
        let size = CodeSize::of(file)?;
        bytes.insert(name.to_owned(), size.total);
        if !CORE.contains(&name) {
            *bytes.entry("core_outside_core".into()).or_default() += size.of_core;
        }
    }
    Ok(bytes.into_iter().map(|(name, bytes)| (name, bytes.div_ceil(1000))).collect())
}

#[derive(Debug, Default, PartialEq)]
struct CodeSize {
    total: u64,
    /// The bytes of functions that core defines.
    of_core: u64,
}

impl CodeSize {
    fn of(file: &Path) -> anyhow::Result<Self> {
        let size = Self::parse(&stdout(Command::new("nm").args(["-S", "-C", "--defined-only"]).arg(file))?);
        ensure!(size.total > 0, "`nm` reports no sizes for {}; the budget needs Linux", file.display());
        Ok(size)
    }

    fn parse(symbols: &str) -> Self {
        let mut size = Self::default();
        for line in symbols.lines() {
            let [_, bytes, "t" | "T" | "W", name] = line.splitn(4, ' ').collect::<Vec<_>>()[..] else {
                continue;
            };
            let Ok(bytes) = u64::from_str_radix(bytes, 16) else { continue };

            size.total += bytes;
            if name.trim_start_matches('<').split("::").next().is_some_and(|of| CORE.contains(&of)) {
                size.of_core += bytes;
            }
        }
        size
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_functions_count() {
        let symbols =
            "a.o:\n00 10 T rondel_kv::get\n00 20 t <rondel_core::A as B>::f\n00 40 r TABLE\n00 t label\n";
        assert_eq!(CodeSize::parse(symbols), CodeSize { total: 0x30, of_core: 0x20 });
    }
}
