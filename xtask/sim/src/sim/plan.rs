//! The plan that a seed generates: cluster, network, faults and client workload.

use super::{
    combined::{Scenario, SwarmPlan},
    operator::{self, Change, Kind},
    pairs::Pair,
    ring::RingChanges,
    run::{ANTI_ENTROPY_INTERVAL, DEADLINE_MAX, REAP_AFTER},
    theme,
};
use rondel_core::{
    env::Rng,
    node::{Builder, NodeConfig},
    ring::Bits,
    store::StoreOptions,
    testing::{
        Link, Shape,
        nemesis::{Draw, Schedule},
    },
};
use rondel_dt::DtVnode;
use rondel_kv::{KvVnode, VnodeConfig};
use std::{fmt, time::Duration};

/// How long faults happen.
pub(crate) const FAULTS: Duration = Duration::from_secs(60);

/// The parameters of one run.
#[derive(Debug, Clone)]
pub(crate) struct Plan {
    pub(crate) seed: u64,
    pub(crate) shape: Shape,
    /// How many of a partition's slots hold a key.
    pub(crate) n_val: u8,
    pub(crate) link: Link,
    pub(crate) clients: u32,
    pub(crate) keys_hot: u32,
    pub(crate) keys_cold: u32,
    /// How likely an operation is on a hot key.
    pub(crate) heat: f64,
    pub(crate) mix: Mix,
    /// How long a set of keys stays hot. The set rotates so that later writes do not mask what the faults did to most
    /// keys.
    pub(crate) heat_lasts: Duration,
    /// The number of journal keys. They are written without a context, so siblings accumulate up to a limit.
    pub(crate) journals: u32,
    /// How likely an operation is on one of those.
    pub(crate) journal_share: f64,
    /// The number of nodes with dedicated clients.
    pub(crate) homes: u32,
    /// How likely a client asks its own node rather than any.
    pub(crate) loyalty: f64,
    /// The probability that an operation uses only the default quorum.
    pub(crate) plain: f64,
    /// The probability that writes require all owners and reads only one, so that the quorums overlap.
    pub(crate) one_for_all: f64,
    /// The probability that a write's DW is below its W.
    pub(crate) few_durable: f64,
    /// The longest pause between two operations of a client.
    pub(crate) pause_max: Duration,
    /// The row cache size. A small cache forces disk reads.
    pub(crate) cache_bytes: u64,
    /// The backlog at which a store flushes to its data files, and the size of a log segment.
    pub(crate) backlog_bytes: u64,
    pub(crate) segment_bytes: u64,
    /// The size from which a value stays in the log, and the amount of garbage at which a segment is collected.
    pub(crate) value_bytes_min: usize,
    pub(crate) garbage_bytes_min: u64,
    /// The page cache size of the data files.
    pub(crate) page_cache_bytes: usize,
    pub(crate) store_options: StoreOptions,
    pub(crate) schedule: Schedule,
    /// How the members change meanwhile.
    pub(crate) changes: Vec<Change>,
    /// Whether the run includes the CRDT workload, whose final values are checked exactly.
    pub(crate) data_types: bool,
    /// The name of the theme, if any.
    pub(crate) theme: &'static str,
    /// The two faults of a pair run.
    pub(crate) pair: Option<Pair>,
    /// The episodes, unless the run is on objects alone.
    pub(crate) combined: Option<Scenario>,
}

/// The probability of each operation. The remainder are reads.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Mix {
    pub(crate) modify: f64,
    pub(crate) blind: f64,
    pub(crate) delete: f64,
}

impl Plan {
    /// Generates the plan of a seed.
    pub(crate) fn draw(seed: u64) -> Self {
        let mut rng = Rng::from_seed(seed ^ 0x51_3D_0F_AD);
        let nodes = 3 + small(&mut rng, 5);
        let bits = Bits::of_count(8 << rng.below(4)).unwrap_or(Bits::DEFAULT);
        let destroyed_max = match rng.below(10) {
            0..5 => 0,
            5..9 => 1,
            _ => 2,
        };
        let draw = Draw { nodes, window: FAULTS, destroyed_max };
        let schedule = draw.schedule(&mut rng);
        let mut plan = Self {
            seed,
            shape: Shape { nodes, bits, replicas: 3 },
            n_val: 3,
            link: link(&mut rng),
            clients: 2 + small(&mut rng, 5),
            keys_hot: 1 + small(&mut rng, 5),
            keys_cold: 20 + small(&mut rng, 180),
            heat: 0.2 + 0.1 * rng.below(6) as f64,
            mix: Mix {
                modify: 0.1 + 0.05 * rng.below(6) as f64,
                blind: 0.05 + 0.05 * rng.below(5) as f64,
                delete: 0.02 * rng.below(6) as f64,
            },
            pause_max: Duration::from_millis(20 + rng.below(400)),
            cache_bytes: [0, 64 << 10, 64 << 20][rng.index(3)],
            schedule,
            changes: Vec::new(),
            data_types: false,
            heat_lasts: [FAULTS, secs(4), secs(8), secs(15)][rng.index(4)],
            journals: [0, 2, 4][rng.index(3)],
            journal_share: 0.05 + 0.05 * rng.below(4) as f64,
            loyalty: [0.0, 0.0, 0.5, 0.9][rng.index(4)],
            backlog_bytes: [128 << 20, 1 << 20, 256 << 10][rng.index(3)],
            segment_bytes: [32 << 20, 256 << 10][rng.index(2)],
            value_bytes_min: 64,
            garbage_bytes_min: 256 << 20,
            page_cache_bytes: 1 << 20,
            store_options: StoreOptions::default(),
            theme: "",
            pair: None,
            combined: None,
            homes: nodes,
            one_for_all: [0.0, 0.0, 0.3][rng.index(3)],
            plain: [0.0, 0.0, 0.5, 0.9][rng.index(4)],
            few_durable: 0.0,
        };
        let mut of_values = Rng::from_seed(seed ^ 0x7A_1E_5E_75);
        plan.value_bytes_min = [64, 1024, 300, usize::MAX][of_values.index(4)];
        plan.garbage_bytes_min = [256 << 20, 256 << 10, 32 << 10][of_values.index(3)];
        plan.draw_replicas(&mut Rng::from_seed(seed ^ 0x5107_0F0F));
        theme::add(&mut plan, &mut rng);
        plan.few_durable = plan.few_durable.max([0.0, 0.0, 0.4][rng.index(3)]);
        plan.changes = operator::draw(&plan, &mut Rng::from_seed(seed ^ 0x9E_0B_1E_55));
        // The moves that follow a split would wait for a node that has lost its disk.
        if let Some(mut ring) = RingChanges::of(seed, bits).filter(|_| plan.schedule.empties().is_empty()) {
            ring.split(&mut plan.changes, Duration::ZERO, FAULTS * 3 / 4);
            ring.bound_fallbacks(&mut plan.changes);
        }
        // A lost disk may have held the only replica of an update.
        plan.data_types = plan.schedule.0.iter().all(|fault| fault.kind.destroys().is_none())
            && Rng::from_seed(seed ^ 0xDA_7A_7E_5D).chance(0.5);
        plan
    }

    /// Returns the text for `--schedule`: the faults, and in a run of the whole product also its data, limits and commands.
    pub(crate) fn schedule_text(&self) -> String {
        self.swarm().map_or_else(|| self.schedule.to_string(), ToString::to_string)
    }

    /// Replaces what [`Plan::schedule_text`] describes.
    pub(crate) fn with_schedule(self, text: &str) -> anyhow::Result<Self> {
        let Some(drawn) = self.swarm() else { return Ok(Self { schedule: text.parse()?, ..self }) };
        let mut swarm: SwarmPlan = text.parse()?;
        swarm.fails_on.clone_from(&drawn.fails_on);
        Ok(swarm.into_plan(self.seed))
    }

    /// Returns the plans that lack one part of this one's schedule.
    pub(crate) fn simpler(&self) -> Vec<Self> {
        let without = |index| Self { schedule: self.schedule.without(index), ..self.clone() };
        match self.swarm() {
            Some(swarm) => swarm.simpler().into_iter().map(|swarm| swarm.into_plan(self.seed)).collect(),
            None => (0..self.schedule.0.len()).map(without).collect(),
        }
    }

    fn swarm(&self) -> Option<&SwarmPlan> {
        self.combined.as_ref()?.swarm()
    }

    /// Half of all clusters have three slots per partition, as their keys need. The others have more or fewer.
    fn draw_replicas(&mut self, rng: &mut Rng) {
        let (replicas, n_val) =
            [(3, 3), (3, 3), (3, 3), (3, 3), (5, 3), (4, 3), (5, 5), (4, 2)][rng.index(8)];
        let most = u8::try_from(self.shape.nodes).unwrap_or(u8::MAX);
        self.shape.replicas = replicas;
        self.n_val = n_val.min(most);
        if !self.schedule.destroys().is_empty() {
            // Destroyed data is rebuilt from two other replicas.
            self.n_val = self.n_val.max(3);
        }
    }

    /// Whether tombstones are garbage-collected within the run. They are not if a disk may return with deleted values,
    /// or if a force-removed node may be down for long, since the cluster waits for its data only as long as it keeps
    /// tombstones.
    pub(crate) fn reaps(&self) -> bool {
        let is_long = self.schedule.0.iter().any(|fault| fault.lasts > REAP_AFTER / 2);
        let is_forced = |change: &Change| matches!(change.kind, Kind::Remove { .. } | Kind::Replace { .. });
        let may_be_late = is_long && self.changes.iter().any(is_forced);
        self.seed % 2 == 1 && self.schedule.destroys().is_empty() && !may_be_late
    }

    /// Adds the services of a run on objects, or of a pair run.
    pub(crate) fn add_object_services(&self, builder: Builder) -> Builder {
        let builder = builder
            .audit_deltas()
            .store_options(self.store_options)
            .service::<KvVnode>(VnodeConfig::default());
        if self.data_types { builder.service::<DtVnode>(()) } else { builder }
    }

    /// Configures a node of a run on objects, or of a pair run.
    pub(crate) fn configure_objects(&self, config: &mut NodeConfig) {
        config.exchange_every = ANTI_ENTROPY_INTERVAL;
        if self.reaps() {
            config.reap_after = REAP_AFTER;
            config.deadline_max = DEADLINE_MAX;
        }

        self.configure_store(config);
        config.store.page_cache_bytes = self.page_cache_bytes;
        // Small enough for occasional false positives.
        config.store.filter_bytes = 4 << 10;
    }

    /// Applies the store settings that the seed has drawn.
    pub(crate) fn configure_store(&self, config: &mut NodeConfig) {
        config.store.cache_bytes = self.cache_bytes;
        config.store.backlog_bytes_max = self.backlog_bytes;
        // The scrubber must find unread corruption within the run.
        config.store.scrub_pause = secs(20);
        config.store.log.segment_bytes = self.segment_bytes;
        config.store.log.log_bytes_max = self.segment_bytes * 8;
        config.store.log.value_bytes_min = self.value_bytes_min;
        config.store.log.garbage_bytes_min = self.garbage_bytes_min;
    }

    /// How many sets of hot keys there are, one after the other.
    pub(crate) fn heats(&self) -> u32 {
        let lasts_ms = self.heat_lasts.as_millis().max(1);
        u32::try_from(FAULTS.as_millis().div_ceil(lasts_ms)).unwrap_or(1)
    }

    /// One of the keys of a set of hot keys. The cold ones come after the first set.
    pub(crate) fn hot_key(&self, heat: u32, number: u32) -> u32 {
        match heat {
            0 => number,
            later => later * self.keys_hot + self.keys_cold + number,
        }
    }

    /// One of the journal keys.
    pub(crate) fn journal_key(&self, number: u32) -> u32 {
        self.keys_hot * self.heats() + self.keys_cold + number
    }

    pub(crate) fn keys(&self) -> u32 {
        self.journal_key(self.journals)
    }
}

pub(super) fn small(rng: &mut Rng, bound: u32) -> u32 {
    u32::try_from(rng.below(u64::from(bound))).unwrap_or_default()
}

const fn secs(secs: u64) -> Duration {
    Duration::from_secs(secs)
}

fn link(rng: &mut Rng) -> Link {
    let wide = |min_ms, max_ms| Link {
        latency_min: Duration::from_millis(min_ms),
        latency_max: Duration::from_millis(max_ms),
        ..Link::default()
    };
    match rng.below(4) {
        0 => Link::perfect(),
        1 => wide(3, 12),
        _ => Link::default(),
    }
}

impl fmt::Display for Plan {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { seed, shape, clients, keys_hot, keys_cold, .. } = self;
        if let Some(scenario) = &self.combined {
            return write!(out, "seed {seed}: {scenario}");
        }
        write!(out, "seed {seed}: {} nodes, {} partitions, ", shape.nodes, shape.bits.count())?;
        write!(out, "{} of {} slots for each key, ", self.n_val, shape.replicas)?;
        if let Some(pair) = &self.pair {
            self.changes.iter().try_for_each(|change| write!(out, "{change}, "))?;
            return write!(out, "{pair}");
        }
        write!(out, "{clients} clients, {keys_hot} hot and {keys_cold} cold keys, ")?;
        write!(out, "{} faults", self.schedule.0.len())?;
        if !self.changes.is_empty() {
            let changes = if self.changes.len() == 1 { "change" } else { "changes" };
            write!(out, ", {} {changes} of the cluster", self.changes.len())?;
        }
        if self.data_types {
            write!(out, ", data types")?;
        }
        if self.theme.is_empty() { Ok(()) } else { write!(out, ": {}", self.theme) }
    }
}
