//! Simulation tests of the key-value service on whole nodes.

#![expect(clippy::unwrap_used, reason = "in a test, what must be there must be there")]

mod backup;
mod bulk;
mod causality;
mod clocks;
mod consistent;
mod copies;
mod displaced;
mod fallbacks;
mod families;
mod forgetting;
mod harness;
mod healing;
mod histories;
mod hung_disk;
mod indexes;
mod links;
mod locality;
mod losses;
mod lost_blocks;
mod lost_files;
mod old_copies;
mod outlines;
mod properties;
mod returns;
mod schedules;
mod shapes;
mod single;
mod slow_handoff;
mod slow_links;
mod splits;
mod three;
mod totals;
mod upgrade;
mod value_reads;
