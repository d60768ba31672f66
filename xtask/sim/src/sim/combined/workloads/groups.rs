//! The workload of an application's replicated vnode: groups whose members are versions.
//!
//! A put adds its version to a group, and a delete removes the members that its client has read.

use super::{Failure, Profile, Quorum, Reading, Receipt, Update, Workload, group_of, parse_key};
use crate::sim::combined::{
    backup::Backup,
    ledger::{Key, Semantics, Version, Versions},
    node::Node,
    site::CheckResult,
    swarm::DataKind,
};
use async_trait::async_trait;
use parking_lot::Mutex;
use rondel_backup::RowContent;
use rondel_core::{
    prelude::*,
    proto::{Msg, Wire as _},
    request::Options,
};
use std::{
    collections::BTreeMap,
    sync::{Arc, Weak},
};

pub(in crate::sim::combined) const NAME: &str = "groups";

const FILE: &str = "groups";

/// The members by the parity of their versions, so that a join can send one half as its delta.
type Members = BTreeMap<u32, Items<Greatest<Version>>>;
type State = Mutex<BTreeMap<Vec<u8>, Members>>;

/// The states of all open vnodes of a run, so that an oracle can compare them without a read that would repair them.
#[derive(Clone, Default)]
pub(in crate::sim::combined) struct Replicas(Arc<Mutex<Vec<Weak<State>>>>);

/// Keeps its groups in one file of the simulated disk.
pub(in crate::sim::combined) struct Groups {
    state: Arc<State>,
    directory: VnodeDirectory,
}

pub(super) struct GroupWorkload;

#[vnode("groups", state = Durable, n = 3, marker = is_empty)]
impl Groups {
    fn open(replicas: &Replicas, _: Partition, directory: &VnodeDirectory) -> Result<Self, BoxError> {
        let groups = match directory.read(FILE)? {
            Some(saved) => Msg::<BTreeMap<Vec<u8>, Members>>::from_bytes(saved.into())?.to_owned(),
            None => BTreeMap::new(),
        };

        let state = Arc::new(Mutex::new(groups));
        replicas.0.lock().push(Arc::downgrade(&state));
        Ok(Self { state, directory: directory.clone() })
    }

    fn flush(&mut self) -> Result<(), BoxError> {
        let saved = self.state.lock().encode();
        Ok(self.directory.replace(FILE, &saved)?)
    }

    #[ask(1)]
    fn join(&mut self, version: Version, ctx: &mut Ctx) -> Result<(), Refusal> {
        let mut member = Greatest::default();
        member.put(version);

        let mut state = self.state.lock();
        let half = state.entry(ctx.key().to_vec()).or_default().entry(group_of(version)).or_default();
        half.add(member, ctx)?;
        ctx.touch_delta(ctx.key().clone(), &Members::from([(group_of(version), half.clone())]));
        Ok(())
    }

    /// Returns whether this replica had all of `versions`.
    #[ask(2)]
    #[reads(key)]
    fn leave(&mut self, versions: Vec<Version>, ctx: &mut Ctx) -> Result<bool, Refusal> {
        self.remove(&ctx.key().clone(), &versions, ctx)
    }

    #[ask(3)]
    fn members(&self, ctx: &Ctx) -> Vec<Version> {
        self.state.lock().get(&ctx.key()[..]).into_iter().flat_map(versions_of).collect()
    }

    #[partition(4)]
    #[reads(prefix)]
    fn names(&self) -> Vec<Vec<u8>> {
        self.state.lock().iter().filter(|(_, group)| !is_empty(group)).map(|(key, _)| key.clone()).collect()
    }

    /// As `leave`, in whichever partition has the group.
    #[partition(5)]
    #[reads(prefix)]
    fn leave_anywhere(
        &mut self,
        key: Vec<u8>,
        versions: Vec<Version>,
        ctx: &mut Ctx,
    ) -> Result<bool, Refusal> {
        self.remove(&key, &versions, ctx)
    }

    fn remove(&mut self, key: &[u8], versions: &[Version], ctx: &mut Ctx) -> Result<bool, Refusal> {
        ctx.touch([key.to_vec()]);
        let mut removed = 0;
        for half in self.state.lock().get_mut(key).into_iter().flat_map(Members::values_mut) {
            for (id, _) in
                half.iter().filter(|(_, member)| versions.contains(member.get())).collect::<Vec<_>>()
            {
                removed += usize::from(half.remove(id, ctx)?);
            }
        }
        Ok(removed == versions.len())
    }
}

impl Handoff for Groups {
    type Value = Members;

    fn export(&self, from: &[u8], page: &mut ExportPage<Members>) -> Result<(), BoxError> {
        page.fill(self.state.lock().range(from.to_vec()..));
        Ok(())
    }

    fn import(&mut self, key: &[u8], group: Option<Members>) -> Result<(), BoxError> {
        match group {
            Some(group) => self.state.lock().insert(key.to_vec(), group),
            None => self.state.lock().remove(key),
        };
        Ok(())
    }
}

impl Replicas {
    /// Returns the members of a group that some replica lacks, or that fewer than three have.
    pub(in crate::sim::combined) fn disputed(&self, key: Key) -> Versions {
        let states = Vec::from_iter(self.0.lock().iter().filter_map(Weak::upgrade));
        let name = key.to_string().into_bytes();
        let held = Vec::from_iter(states.iter().filter_map(|state| state.lock().get(&name).map(versions_of)));

        let is_everywhere = |version: &Version| held.len() >= 3 && held.iter().all(|it| it.contains(version));
        held.iter().flatten().copied().filter(|version| !is_everywhere(version)).collect()
    }
}

#[async_trait]
impl Workload for GroupWorkload {
    fn profile(&self) -> Profile {
        Profile {
            name: NAME,
            bucket_type: None,
            data: DataKind::Groups,
            semantics: Semantics::Accumulating,
            n_val: 3,
            has_blind_puts: true,
            has_queries: false,
        }
    }

    async fn create(&self, _: &Node) -> CheckResult {
        Ok(())
    }

    async fn read(&self, node: &Node, key: Key, quorum: Quorum) -> Result<Reading, Failure> {
        let members =
            node.cluster.service::<Groups>().members(key.to_string()).options(options(quorum)).await?;
        Ok(Reading { versions: members.into_iter().collect(), ..Reading::default() })
    }

    async fn write(&self, node: &Node, update: Update, quorum: Quorum) -> Result<Receipt, Failure> {
        let groups = node.cluster.service::<Groups>();
        let key = update.key.to_string();
        if let Some(version) = update.version {
            groups.join(key, version).options(options(quorum)).await?;
            return Ok(Receipt::Stored(None));
        }

        let versions = Vec::from_iter(update.read.unwrap_or_default().versions);
        let had_all = match versions.last() {
            Some(last) if last % 4 == 0 => {
                let replies =
                    groups.leave_anywhere(key.into(), versions).cover().options(options(quorum)).await?;
                replies.contains(&true)
            }
            _ => groups.leave(key, versions).options(options(quorum)).await?,
        };
        Ok(if had_all { Receipt::Deleted } else { Receipt::DeletedInPart })
    }

    fn is_repeatable(&self, _: &Update) -> bool {
        false
    }

    async fn list(&self, node: &Node, _: Option<u32>) -> Result<Vec<Key>, Failure> {
        let names = node.cluster.service::<Groups>().names().cover().strict().await?;
        names.iter().flatten().map(|name| parse_key(name)).collect()
    }

    fn backed_up(&self, _: &Backup, _: Key) -> Result<Versions, Failure> {
        Err(Failure::wrong("the product's backups have no vnodes"))
    }

    fn saved(&self, _: &RowContent, _: &[u8]) -> Result<Versions, Failure> {
        Err(Failure::wrong("the product's backups have no vnodes"))
    }
}

fn versions_of(group: &Members) -> Versions {
    group.values().flat_map(Items::iter).map(|(_, member)| *member.get()).collect()
}

fn is_empty(group: &Members) -> bool {
    group.values().all(Items::is_empty)
}

fn options(quorum: Quorum) -> Options {
    let default = Options::default();
    Options {
        need: quorum.replicas().unwrap_or(default.need),
        nodes: quorum.nodes().unwrap_or(default.nodes),
        strict: quorum.owners().is_some(),
        ..default
    }
}
