//! Reads the data directory of a node that is no longer a member.

use super::SalvageError;
use crate::{
    consensus::{DecidedFile, DecidedState},
    durable::Durable,
    env::Env,
    handoff::refill::slice::Copy,
    membership::DataDir,
    node::Node,
    ring::Occupant,
    store::{
        Backend, LogStore, RedbStore, RowKey, Store, StoreConfig,
        row::{Body, Row},
    },
    vnode::{
        BoxError, ErasedService,
        schema::{layout_book::LayoutBook, layouts::ItemLayouts},
        service::{families, quarantine_table},
    },
};
use bytes::Bytes;
use rondel_proto::id::NodeId;
use std::{fmt::Display, path::Path};

/// A removed node's data directory, locked and with its store open.
pub(super) struct RemovedDirectory {
    pub(super) store: Box<dyn Store>,
    /// The schema versions of each service, numbered as in this directory.
    layouts: Vec<ItemLayouts>,
    data: DataDir,
}

impl RemovedDirectory {
    pub(super) fn node(&self) -> NodeId {
        self.data.node()
    }

    /// Opens the directory at `path`, if it belongs to a former member of the cluster of `node`.
    pub(super) async fn open(node: &Node, path: &Path) -> Result<Self, BoxError> {
        let env = &node.shared.env;
        let inner_env = env.clone();
        let inner_path = path.to_owned();
        let (data, backend, state, mut book) =
            env.block(move || read_metadata(&inner_env, &inner_path)).await??;

        let current = node.consensus.driver.state();
        let is_related = state.lineage == current.lineage
            || node.consensus.safeguards.current().earlier_lineages.contains(&state.lineage)
            || current.ancestor.as_ref().is_some_and(|ancestor| ancestor.lineage == state.lineage)
            || state.topology.members.iter().any(|member| current.member(member.node).is_some());
        if !is_related {
            return Err("it belongs to another cluster".into());
        }
        if let Some(member) = current.member(data.node()).filter(|member| member.store == data.store()) {
            return Err(format!("{} is still a member: start it with this directory", member.name).into());
        }

        let services = &node.shared.master.services;
        let mut layouts: Vec<ItemLayouts> = services.iter().map(|service| service.layouts.clone()).collect();
        for service in services.iter().filter(|service| service.is_durable() && !service.is_former()) {
            let mut home = service.layouts.clone();
            home.enter(service.name, &mut book, false, &state.layouts_of(service.name))?;
            if let Some(former) = service.former {
                layouts[former].number_like(&home);
            }
            layouts[service.home] = home;
        }

        let config = StoreConfig { families: families(services), ..StoreConfig::default() };
        let store_path = path.join(backend.name_in_directory());
        let store: Box<dyn Store> = match backend {
            Backend::Redb => Box::new(RedbStore::open(env, &store_path, config).await?),
            Backend::Log => Box::new(LogStore::open(env, &store_path, config).await?),
        };
        Ok(Self { store, layouts, data })
    }

    /// Decodes an item or a quarantined item of the service with this `index`. Returns `None` if it is corrupt.
    pub(super) fn decode(
        &self,
        index: usize,
        service: &ErasedService,
        at: &RowKey,
        bytes: &Bytes,
    ) -> Option<Copy> {
        let layouts = &self.layouts[index];
        let (n, item) = if at.table == quarantine_table(service.code) {
            layouts.decode_quarantined(bytes)?
        } else {
            let row = layouts.convert(service.fold(Row::decode(at, bytes).ok()?).ok()?).ok()?;
            let Body::Item(item) = row.body else { return None };
            (row.n_val, item)
        };

        (service.check)(&item).ok()?;
        Some(Copy { position: at.position, key: at.key.clone(), n, item })
    }

    pub(super) fn error(&self, reason: impl Display) -> SalvageError {
        SalvageError::Directory { path: self.data.path().to_owned(), reason: reason.to_string() }
    }
}

fn read_metadata(env: &Env, path: &Path) -> Result<(DataDir, Backend, DecidedState, LayoutBook), BoxError> {
    // This comes first, because opening would format a directory that is missing or empty.
    let backend =
        Backend::found_in(&*env.disk(), path).ok_or("it is not a data directory that this node can read")?;
    let data = DataDir::open(env, path)?;

    let owner = Occupant { node: data.node(), store: data.store() };
    let (_, record) =
        DecidedFile::open(env.disk(), &data.decided_path(), owner)?.ok_or("it has no cluster state")?;
    let book = Durable::<LayoutBook>::open(env.disk(), &data.layouts_path())?;
    Ok((data, backend, DecidedState::clone(&record.state), book.map(|(_, book)| book).unwrap_or_default()))
}
