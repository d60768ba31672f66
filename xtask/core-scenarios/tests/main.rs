//! Simulation tests of whole nodes, with a counter table as the minimal application.

mod addresses;
mod attributes;
mod away;
mod callbacks;
mod counter;
mod discovery;
mod durable;
mod ending;
mod events;
mod feeds;
mod finalize;
mod first_owner;
mod flat_cost;
mod forks;
mod health;
mod hot_keys;
mod impaired;
mod indexes;
mod layouts;
mod leases;
mod messages;
mod moves;
mod overload;
mod pipes;
mod planned_changes;
mod properties;
mod registers;
mod releases;
mod ring_growth;
mod routing;
mod row_memory;
mod schedules;
mod single;
mod split_readers;
mod splits;
mod staleness;
mod starting;
mod tasks;
mod three;
mod timers;
mod transactions;
mod traps;
mod upgrades;
mod vnodes;
mod watching;
mod workers;

/// Simulations allocate so often that the system's allocator would make them much slower.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;
