//! The workload of an application's replicated vnode: groups whose members are versions.
//!
//! A put adds its version to a group, and a delete removes the members that its client has read.

use super::{Failure, KEYS, Profile, Quorum, Reading, Receipt, Update, Workload, parse_key};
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
    fs,
    path::{Path, PathBuf},
    sync::{Arc, Weak},
};

pub(in crate::sim::combined) const NAME: &str = "groups";

type Members = Items<Greatest<Version>>;
type State = Mutex<BTreeMap<Vec<u8>, Members>>;

/// The states of all open vnodes of a run, so that an oracle can compare them without a read that would repair them.
#[derive(Clone, Default)]
pub(in crate::sim::combined) struct Replicas(Arc<Mutex<Vec<Weak<State>>>>);

/// Keeps each group in a file of its own.
pub(in crate::sim::combined) struct Groups {
    state: Arc<State>,
    directory: PathBuf,
}

pub(super) struct GroupWorkload;

#[vnode("groups", state = Durable, n = 3)]
impl Groups {
    fn open(replicas: &Replicas, _: Partition, directory: &Path) -> Result<Self, BoxError> {
        let mut groups = BTreeMap::new();
        for key in 0..KEYS {
            if let Ok(bytes) = fs::read(directory.join(key.to_string())) {
                groups.insert(
                    key.to_string().into_bytes(),
                    Msg::<Members>::from_bytes(bytes.into())?.to_owned(),
                );
            }
        }

        let state = Arc::new(Mutex::new(groups));
        replicas.0.lock().push(Arc::downgrade(&state));
        Ok(Self { state, directory: directory.to_owned() })
    }

    /// Each change is in its file already, and the simulator's power failures don't affect these files.
    fn flush(&mut self) -> Result<(), BoxError> {
        Ok(())
    }

    #[ask(1)]
    fn join(&mut self, version: Version, ctx: &mut Ctx) -> Result<(), Refusal> {
        let mut member = Greatest::default();
        member.put(version);

        let mut group = self.group(ctx.key());
        group.add(member, ctx)?;
        self.store(ctx.key(), group)
    }

    /// Returns whether this replica had all of `versions`.
    #[ask(2)]
    fn leave(&mut self, versions: Vec<Version>, ctx: &mut Ctx) -> Result<bool, Refusal> {
        let mut group = self.group(ctx.key());
        let leaving = Vec::from_iter(group.iter().filter(|(_, member)| versions.contains(member.get())));
        for (id, _) in &leaving {
            group.remove(*id, ctx)?;
        }

        self.store(ctx.key(), group)?;
        Ok(leaving.len() == versions.len())
    }

    #[ask(3)]
    fn members(&self, ctx: &Ctx) -> Vec<Version> {
        versions_of(&self.group(ctx.key())).into_iter().collect()
    }

    #[partition(4)]
    fn names(&self) -> Vec<Vec<u8>> {
        self.state.lock().iter().filter(|(_, group)| !group.is_empty()).map(|(key, _)| key.clone()).collect()
    }

    fn group(&self, key: &[u8]) -> Members {
        self.state.lock().get(key).cloned().unwrap_or_default()
    }

    fn store(&mut self, key: &[u8], group: Members) -> Result<(), Refusal> {
        self.import(key, Some(group)).map_err(|error| Refusal::Because(error.to_string()))
    }
}

impl Handoff for Groups {
    type Value = Members;

    fn export(&self, from: &[u8], page: &mut ExportPage<Members>) -> Result<(), BoxError> {
        page.fill(self.state.lock().range(from.to_vec()..));
        Ok(())
    }

    fn import(&mut self, key: &[u8], group: Option<Members>) -> Result<(), BoxError> {
        let file = self.directory.join(str::from_utf8(key)?);
        match group {
            Some(group) => {
                fs::write(file, group.encode())?;
                self.state.lock().insert(key.to_vec(), group);
            }
            None if self.state.lock().remove(key).is_some() => fs::remove_file(file)?,
            None => {}
        }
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

        let versions = update.read.unwrap_or_default().versions.into_iter().collect();
        let had_all = groups.leave(key, versions).options(options(quorum)).await?;
        Ok(if had_all { Receipt::Deleted } else { Receipt::DeletedInPart })
    }

    fn is_repeatable(&self, _: &Update) -> bool {
        false
    }

    async fn list(&self, node: &Node, _: Option<u32>) -> Result<Vec<Key>, Failure> {
        let names = node.cluster.service::<Groups>().names().cover().await?;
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
    group.iter().map(|(_, member)| *member.get()).collect()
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
