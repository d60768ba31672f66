//! The table of actions: every fault, every command of an operator, every bucket property, and the scripts.
//!
//! A test compares it with the admin routes and the properties, so that a new one needs an action or a reason in `gaps`.
//!
//! To add a command, write a function that posts it and waits for its end. Give it a row here, with the data that it
//! needs and its *cost*, such as a member or a store. The fault budget decides which costs may meet.

use super::{
    commands::{backups, busy_rewinds, links, members, upkeep},
    data::DataKind,
    operator::Operator,
    plan::Step,
};
use crate::sim::combined::{Episode, site::CheckResult};
use anyhow::Context as _;
use futures_util::future::LocalBoxFuture;
use rondel_core::testing::nemesis::FaultKind;
use std::fmt;

/// One thing that can happen to a cluster.
pub(crate) struct Action {
    pub(super) name: &'static str,
    pub(super) kind: ActionKind,
    pub(super) cost: Cost,
    /// The kinds of data of which it needs at least one.
    pub(super) needs: &'static [DataKind],
    /// The admin routes that it posts to. A script calls the functions behind them.
    #[cfg_attr(not(test), expect(dead_code, reason = "a test compares them with the routers"))]
    pub(super) routes: &'static [&'static str],
    /// Its share of the draws among its like.
    pub(super) weight: u32,
}

#[derive(Clone, Copy)]
pub(super) enum ActionKind {
    /// The [`FaultKind`] with the action's name.
    Fault,
    /// A command, which returns whether the cluster has accepted it, and only once it has finished.
    Command(Command),
    /// The property with the action's name gets one of these values in JSON, and later its former value.
    Property(&'static [&'static str]),
    /// A disaster with its procedure, which follows the other actions.
    Episode(Episode),
    Finale(Finale),
}

pub(super) type Command = for<'a> fn(&'a Operator<'a>, &'a Step) -> LocalBoxFuture<'a, CheckResult<bool>>;

/// A script with an oracle of its own, at the end of a run.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Finale {
    /// Machines get too little CPU.
    Starve,
    /// A lasting network fault, while one clock is wrong.
    Cuts,
    /// An S3 bucket fails over to a second cluster, and back.
    Failover,
    WrongClocks,
    /// The nodes fold a map's counters.
    Folding,
    /// Every bucket type is rewound and brought back, while no client writes.
    RewindAll,
    /// Clients write more than the network carries.
    Flood,
    /// A node is removed by force with the only replicas of some keys.
    LoseSoleReplicas,
}

/// What an action takes from the cluster. Only the [`budget`](super::budget) decides what follows from that.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Cost {
    Nothing,
    /// It may fail requests, as every fault does.
    Requests,
    /// It changes properties, placement or data in a way that scripts don't expect.
    Setup,
    /// It changes what the default quorums promise.
    Quorums,
    /// It changes how many replicas a bucket has.
    Replicas,
    /// It changes which of a key's concurrent writes survive.
    Siblings,
    /// Its node hands off its slots, and goes.
    Member,
    /// Its node's store may lose what it has acknowledged.
    Store,
    /// Its node dies, and is removed by force.
    MemberAndStore,
}

const QUORUMS: &[&str] = &["1", "2", r#""all""#];
const OWNERS: &[&str] = &["1", "2", r#""quorum""#];
const SWITCH: &[&str] = &["true", "false"];
const COUNTS: &[&str] = &["1", "1000"];
const HOOKS: &[&str] = &[r#"["idle"]"#];

macro_rules! command {
    ($name:literal, $function:path) => {
        Action::new($name, ActionKind::Command(|operator, step| Box::pin($function(operator, step))))
    };
}

pub(super) static ACTIONS: &[Action] = {
    use Cost::*;
    use DataKind::{Links, S3};
    const STAGING: &[&str] = &["/v1/cluster/stage", "/v1/cluster/plan", "/v1/cluster/commit"];
    &[
        fault("isolate").weight(3),
        fault("halves").weight(2),
        fault("one-way"),
        fault("bridge"),
        fault("flap"),
        fault("weather").weight(2),
        fault("kill").weight(3),
        fault("crash").weight(2),
        fault("power-cut"),
        fault("blackout"),
        fault("pause").weight(3),
        fault("clock"),
        fault("full"),
        fault("slow"),
        // A node distrusts a disk that has failed.
        fault("read-errors").cost(Store),
        fault("write-errors").cost(Store),
        fault("rot").cost(Store),
        fault("rot-items").cost(Store),
        fault("lose-file").cost(Store),
        fault("lose-log").cost(Store),
        fault("wipe").cost(Store).weight(3),
        command!("crash-workers", upkeep::crash_workers).cost(Requests).weight(3),
        // Members.
        command!("join", members::join).cost(Setup).routes(STAGING).weight(5),
        command!("leave", members::leave).cost(Member).routes(STAGING).weight(4),
        command!("replace", members::replace).cost(Member).routes(STAGING).weight(4),
        command!("force-out", members::force_out)
            .cost(MemberAndStore)
            .routes(&["/v1/cluster/forget"])
            .weight(5),
        command!("capacity", members::capacity).cost(Setup).routes(STAGING).weight(2),
        command!("zone", members::zone).cost(Setup).routes(STAGING),
        command!("replicas", members::replicas).cost(Setup).routes(STAGING).weight(2),
        command!("split", members::split).cost(Setup).routes(STAGING).weight(3),
        command!("fallbacks", members::fallbacks).cost(Setup).routes(STAGING).weight(2),
        command!("clear", members::clear).routes(&["/v1/cluster/clear"]),
        // Backups.
        command!("backup", backups::back_up).needs(DataKind::SAVED).weight(5),
        command!("restore", backups::restore).cost(Setup).needs(DataKind::SAVED).weight(5).routes(&[
            "/v1/backup/settings",
            "/v1/backup/rows",
            "/v1/backup/tokens",
            "/v1/backup/s3/buckets",
            "/v1/backup/s3/match",
            "/v1/backup/s3/versions",
        ]),
        command!("rewind", backups::rewind)
            .cost(Setup)
            .needs(DataKind::SAVED)
            .weight(12)
            .routes(&["/v1/backup/rewind", "/v1/backup/s3/rewind"]),
        command!("rewind-busy", busy_rewinds::rewind).cost(Setup).needs(DataKind::SAVED).weight(5),
        // Links.
        command!("link-pause", links::pause)
            .needs(&[Links])
            .weight(3)
            .routes(&["/v1/links/pause", "/v1/links/resume"]),
        command!("link-limit", links::limit).needs(&[Links]).weight(3).routes(&["/v1/links/limit"]),
        command!("link-again", links::link_again).needs(&[Links]).weight(2).routes(&[
            "/v1/links/remove",
            "/v1/links/offer",
            "/v1/links/accept",
        ]),
        // Upkeep.
        command!("repair", upkeep::repair).routes(&["/v1/repair/now", "/v1/repair/set-aside"]).weight(2),
        command!("merge", upkeep::merge).routes(&["/v1/store/merge"]).weight(2),
        command!("limit-transfers", upkeep::limit_transfers).routes(&["/v1/transfers/limit"]).weight(3),
        command!("token", upkeep::token).routes(&["/v1/cluster/token"]),
        command!("finalize", upkeep::finalize)
            .routes(&["/v1/cluster/finalize", "/v1/cluster/upgrade-transactions"]),
        command!("maintenance", upkeep::maintenance)
            .routes(&["/v1/cluster/maintenance", "/v1/cluster/auto-replace"]),
        command!("staleness-probe", upkeep::probe_staleness).cost(Setup).routes(&["/v1/staleness/probe"]),
        command!("s3-gc", upkeep::collect_s3_garbage).needs(&[S3]).routes(&["/v1/s3/gc"]),
        command!("s3-forget-lost", upkeep::forget_lost).needs(&[S3]).routes(&["/v1/s3/forget-lost"]),
        command!("s3-retention-limit", upkeep::limit_retention)
            .needs(&[S3])
            .routes(&["/v1/s3/retention-limit"]),
        command!("confirm-time", upkeep::confirm_time).routes(&["/v1/cluster/confirm-time"]),
        command!("scratch-type", upkeep::scratch_type).cost(Setup).routes(&[
            "/v1/bucket-types/create",
            "/v1/bucket-types/activate",
            "/v1/bucket-types/delete",
        ]),
        command!("search_index", upkeep::attach_index).cost(Setup).needs(&[DataKind::Objects]).routes(&[
            "/v1/search/schema",
            "/v1/search/schema/delete",
            "/v1/search/create",
            "/v1/search/attach",
            "/v1/search/detach",
            "/v1/search/delete",
        ]),
        // Properties.
        property("n_val", &["1", "1", "2", "4"])
            .cost(Replicas)
            .needs(DataKind::OBJECTS_AND_CRDTS)
            .routes(&["/v1/bucket-types/update"])
            .weight(10),
        property("r", QUORUMS).cost(Quorums),
        property("w", QUORUMS).cost(Quorums),
        property("rw", QUORUMS).cost(Quorums),
        property("dw", QUORUMS).cost(Quorums),
        property("pr", OWNERS).cost(Quorums),
        property("pw", OWNERS).cost(Quorums),
        property("node_confirms", &["1", "2"]).cost(Quorums),
        property("basic_quorum", SWITCH).cost(Quorums),
        property("notfound_ok", SWITCH).cost(Quorums),
        property("sync_on_write", &[r#""one""#, r#""all""#]).cost(Quorums),
        property("allow_mult", SWITCH).cost(Siblings),
        property("last_write_wins", SWITCH).cost(Siblings),
        property("ttl", &["86400", "172800", r#""off""#]).weight(2),
        property("precommit", HOOKS),
        property("postcommit", HOOKS),
        property("repl", &["false", r#""realtime""#, r#""fullsync""#]),
        property("hll_precision", &["4"]),
        property("old_vclock", COUNTS),
        property("young_vclock", COUNTS),
        property("big_vclock", COUNTS),
        property("small_vclock", COUNTS),
        // The cluster must refuse these.
        property("consistent", &["true"]),
        property("datatype", &[r#""set""#]),
        property("write_once", SWITCH),
        property("placement", &[r#""key""#, r#""bucket""#]),
        // Scripts.
        episode("change-addresses", Episode::ChangeAddresses),
        episode("rebuild", Episode::Rebuild),
        episode("join-with-node-down", Episode::JoinWithNodeDown),
        episode("racks-fail-in-turn", Episode::RacksFailInTurn),
        episode("corrupt-blocks", Episode::CorruptBlocks),
        episode("lose-range", Episode::LoseRange).routes(&["/v1/cluster/accept-loss"]),
        episode("lose-chunk", Episode::LoseChunk),
        episode("witnessed-rollback", Episode::WitnessedRollback),
        episode("unwitnessed-rollback", Episode::UnwitnessedRollback).routes(&["/v1/cluster/resolve-fork"]),
        episode("old-disk", Episode::OldDisk),
        episode("recover", Episode::Recover).routes(&["/v1/cluster/recover"]),
        episode("lose-majority", Episode::LoseMajority).routes(&[
            "/v1/cluster/confirm",
            "/v1/cluster/commit-accepting-loss",
            "/v1/repair/salvage",
        ]),
        episode("backup-with-node-down", Episode::Backup),
        episode("restore-in-place", Episode::RestoreInPlace).routes(&["/v1/backup/tables"]),
        episode("restore-into-new", Episode::RestoreIntoNew).routes(&[
            "/v1/backup/origin",
            "/v1/backup/history",
            "/v1/backup/s3/enable",
        ]),
        episode("refresh-staging", Episode::RefreshStaging),
        episode("restore-and-link", Episode::RestoreAndLink),
        episode("hang-disk", Episode::HangDisk),
        episode("replace-member", Episode::ReplaceMember),
        episode("upgrade-application", Episode::UpgradeApplication),
        finale("starve", Finale::Starve),
        finale("cuts", Finale::Cuts),
        finale("failover", Finale::Failover).needs(&[S3]).routes(&["/v1/s3/mirror-deletes"]),
        finale("wrong-clocks", Finale::WrongClocks).needs(&[S3]),
        finale("folding", Finale::Folding),
        finale("rewind-all", Finale::RewindAll).needs(&[DataKind::Backups]),
        finale("flood", Finale::Flood),
        finale("lose-sole-replicas", Finale::LoseSoleReplicas),
    ]
};

const fn fault(name: &'static str) -> Action {
    Action::new(name, ActionKind::Fault)
}

const fn property(name: &'static str, values: &'static [&'static str]) -> Action {
    Action::new(name, ActionKind::Property(values)).cost(Cost::Setup).needs(DataKind::ORDINARY_OBJECTS)
}

const fn episode(name: &'static str, episode: Episode) -> Action {
    Action::new(name, ActionKind::Episode(episode))
}

const fn finale(name: &'static str, finale: Finale) -> Action {
    Action::new(name, ActionKind::Finale(finale))
}

impl Action {
    pub(super) fn named(name: &str) -> anyhow::Result<&'static Self> {
        let names = || Vec::from_iter(ACTIONS.iter().map(|action| action.name)).join(", ");
        let found = ACTIONS.iter().find(|action| action.name == name);
        found.with_context(|| format!("`{name}` is none of the actions: {}", names()))
    }

    pub(super) fn of_fault(kind: &FaultKind) -> Option<&'static Self> {
        let text = kind.to_string();
        ACTIONS.iter().find(|action| action.is_fault() && text.split(' ').next() == Some(action.name))
    }

    pub(super) fn is_fault(&self) -> bool {
        matches!(self.kind, ActionKind::Fault)
    }

    pub(super) fn is_script(&self) -> bool {
        matches!(self.kind, ActionKind::Episode(_) | ActionKind::Finale(_))
    }

    const fn new(name: &'static str, kind: ActionKind) -> Self {
        Self { name, kind, cost: Cost::Nothing, needs: &[], routes: &[], weight: 1 }
    }

    const fn cost(self, cost: Cost) -> Self {
        Self { cost, ..self }
    }

    const fn needs(self, needs: &'static [DataKind]) -> Self {
        Self { needs, ..self }
    }

    const fn routes(self, routes: &'static [&'static str]) -> Self {
        Self { routes, ..self }
    }

    const fn weight(self, weight: u32) -> Self {
        Self { weight, ..self }
    }
}

impl Finale {
    pub(crate) fn precedes_audit(self) -> bool {
        matches!(self, Self::Starve | Self::Cuts)
    }
}

impl PartialEq for Action {
    fn eq(&self, other: &Self) -> bool {
        self.name == other.name
    }
}

impl Eq for Action {}

impl fmt::Debug for Action {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(self.name)
    }
}
