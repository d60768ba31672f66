//! Rolling schema upgrades: items keep the previous schema version until the cluster commits the current one
//! ([`Layouts::until_all_upgraded`](crate::vnode::Layouts::until_all_upgraded)).
//!
//! Until then an upgraded node looks like any other. Rows, messages and digests have the previous version, so the rest
//! of core needs no special case, and only the application's functions see current items. Such a service is registered
//! twice on the same rows: with current items, and with *former* ones. [`in_use`] selects one for a topology. A request
//! that began with the other is refused, as after an ownership change.
//!
//! The switch is one entry that raises every partition version. If each node switched by itself, one that is behind
//! could ask for a digest in the old schema, find its old row equal, and answer without a new field. The switch needs
//! all members up, since no hint could be delivered to one that returns with the old program. Each version has its own
//! number on the wire. A node that started before it knew of a switch numbers them differently, and so goes out of
//! service until it is restarted.

use super::{
    layouts::{Convert, Downgrade},
    values::NotUpgradedError,
};
use crate::{
    reply::{Failure, FailureCode},
    ring::Partition,
    topology::Topology,
    vnode::{
        ctx::{Absorbed, Call, DotSource, RowCell},
        entries::Index,
        handle::{Refusal, service_code},
        lifecycle::VnodeEvent,
        service::{ErasedService, ErasedVnode, IndexFn},
        state::{Digest, Settled},
    },
};
use bytes::Bytes;
use rondel_proto::message::BadArchive;
use std::sync::Arc;

impl ErasedService {
    /// Returns this service for the previous schema version, or `None` if it declares no rolling upgrade.
    pub fn into_former(self) -> Option<Self> {
        let (layouts, schema) = self.layouts.clone().into_former()?;
        let (up, Downgrade { down, digest, refuses_loss }) = layouts.ways()?;
        let today = Arc::new(self);
        let bad =
            |name| BadArchive { name, reason: "it is not an item of the earlier schema version".to_owned() };
        // Adapts a function on current items to former items.
        macro_rules! with {
            (|$of:ident, $up:ident $(, $arg:ident)*| $body:expr) => {{
                let ($of, $up) = (today.clone(), up.clone());
                Arc::new(move |$($arg),*| $body)
            }};
        }
        let (merged_down, settled_down, forget_down) = (down.clone(), down.clone(), down.clone());
        let (of_vnodes, up_of_vnodes) = (today.clone(), up.clone());
        Some(Self {
            name: today.name,
            code: today.code,
            wire: today.code,
            home: 0,
            former: None,
            written: None,
            storage: today.storage,
            config: today.config.clone(),
            has_short_handlers: today.has_short_handlers,
            has_large_items: today.has_large_items,
            by_first_owner: today.by_first_owner,
            deltas: None,
            registers: None,
            values: None,
            handlers: today.handlers.clone(),
            messages: today.messages.clone(),
            has_events: today.has_events,
            has_deferred_replies: today.has_deferred_replies,
            stateful: None,
            index: today.index.clone(),
            register_expiry: None,
            register_recovery: None,
            is_referenced_by_registers: today.is_referenced_by_registers,
            n_vals_declared_by: today.n_vals_declared_by,
            position: today.position,
            table: (today.list)(schema),
            list: Box::new(|_| Vec::new()),
            scans: today.scans.clone(),
            merge: with!(|of, up, held, incoming| merge(&of, (&up, &merged_down), held, incoming)),
            check: with!(|of, up, item| up(item).map(drop).ok_or_else(|| bad(of.name))),
            digest: Arc::new(move |key, item| match &digest {
                Some(digest) => digest(key, item).ok_or_else(|| bad("an item")),
                None => Ok(Digest::of(&[key, item])),
            }),
            outline: None,
            has_request: with!(|of, up, item, id| up(item).is_some_and(|item| (of.has_request)(&item, id))),
            issued: with!(|of, up, item, actor| up(item).map_or(0, |item| (of.issued)(&item, actor))),
            layouts,
            settled: with!(|of, up, item, now_ms| {
                let settled = up(item).map_or(Settled::Same, |item| (of.settled)(&item, now_ms));
                match settled {
                    Settled::Less(less) => settled_down(&less).map_or(Settled::Same, Settled::Less),
                    other => other,
                }
            }),
            history: with!(|of, up, item| up(item).map_or_else(Vec::new, |item| (of.history)(&item))),
            forget: with!(|of, up, item, history| forget_down(&(of.forget)(&up(item)?, history)?)),
            folding: None,
            family: today.family,
            entries: today.entries.clone().map(|(entries, version)| {
                let up = up.clone();
                let of_former = move |key: &[u8], item: &Bytes| {
                    up(item).map_or_else(Index::default, |item| entries(key, &item))
                };
                (Arc::new(of_former) as Arc<IndexFn>, version)
            }),
            wake: today.wake.clone(),
            holds_tasks: false,
            holds_entities: false,
            is_optional: false,
            is_stateless: false,
            has_same_entries: with!(|of, up, held, new| {
                up(held).zip(up(new)).is_some_and(|(held, new)| (of.has_same_entries)(&held, &new))
            }),
            view: Some(with!(|of, up, item, now_ms| of.shown(up(item)?, now_ms))),
            up: Some(up),
            open: Box::new(move |partition| {
                let today = of_vnodes.open(partition)?;
                Ok(Box::new(FormerVnode {
                    name: of_vnodes.name,
                    today,
                    up: up_of_vnodes.clone(),
                    down: down.clone(),
                    refuses_loss,
                    has_warned: false,
                }))
            }),
        })
    }

    /// Returns whether this instance uses the previous schema version.
    pub fn is_former(&self) -> bool {
        self.up.is_some()
    }

    /// Converts an item of this instance to the current schema version.
    pub(crate) fn today(&self, item: &Bytes) -> Option<Bytes> {
        match &self.up {
            Some(up) => self.layouts.guarded(|| up(item)).flatten(),
            None => Some(item.clone()),
        }
    }
}

/// Merges two former items as the earlier program would.
fn merge(
    of: &ErasedService,
    (up, down): (&Convert, &Convert),
    held: &Bytes,
    incoming: &Bytes,
) -> Result<Absorbed, BadArchive> {
    let bad =
        || BadArchive { name: of.name, reason: "it is not an item of the earlier schema version".to_owned() };
    if held == incoming {
        return Ok(Absorbed::Unchanged);
    }
    let new = up(incoming).ok_or_else(bad)?;
    let Some(old) = up(held) else { return Ok(Absorbed::Changed(incoming.clone())) };
    let Absorbed::Changed(merged) = (of.merge)(&old, &new)? else { return Ok(Absorbed::Unchanged) };
    let merged = down(&merged).ok_or_else(bad)?;
    Ok(if merged == *held { Absorbed::Unchanged } else { Absorbed::Changed(merged) })
}

/// Presents the item to handlers in the current schema version.
struct FormerVnode {
    name: &'static str,
    today: Box<dyn ErasedVnode>,
    up: Convert,
    down: Convert,
    refuses_loss: bool,
    has_warned: bool,
}

impl FormerVnode {
    /// Converts a handler's item for storage.
    fn downgrade(&mut self, item: &Bytes) -> Result<Bytes, Refusal> {
        let stored = (self.down)(item).ok_or(Refusal::Unreadable)?;
        if self.has_warned || (self.up)(&stored).as_ref() == Some(item) {
            return Ok(stored);
        }
        if self.refuses_loss {
            return Err(Refusal::Because(NotUpgradedError::Uncommitted { service: self.name }.to_string()));
        }

        self.has_warned = true;
        tracing::warn!(
            service = self.name,
            "an update has set data that `until_all_upgraded` drops: add `.refuse_loss()`, or check `all_upgraded`"
        );
        Ok(stored)
    }
}

impl ErasedVnode for FormerVnode {
    fn run(
        &mut self,
        message: u16,
        body: Bytes,
        call: Call<'_>,
        cell: &mut RowCell,
        dots: &DotSource,
        coordinating: bool,
    ) -> Result<Bytes, Failure> {
        let content = match cell.content.item() {
            Some((item, _)) => cell.content.with_item((self.up)(item).ok_or(Refusal::Unreadable)?),
            None => cell.content.clone(),
        };
        let mut shown = RowCell { actor: cell.actor, ..RowCell::of(content) };
        let call = Call { all_upgraded: false, ..call };
        let reply = self.today.run(message, body, call, &mut shown, dots, coordinating);
        cell.effects = shown.effects;
        let reply = reply?;
        if let Some(put) = shown.put {
            cell.put = Some(self.downgrade(&put)?);
        }
        cell.actor = shown.actor;
        Ok(reply)
    }

    fn event(&mut self, event: VnodeEvent, call: Call<'_>, cell: &mut RowCell, dots: &DotSource) {
        self.today.event(event, call, cell, dots);
    }
}

/// Appends the former instances to the services, and links each pair.
pub fn with_formers(
    mut services: Vec<ErasedService>,
    formers: impl IntoIterator<Item = ErasedService>,
) -> Vec<ErasedService> {
    let count = services.len();
    (0..count).for_each(|home| services[home].home = home);
    for mut former in formers {
        let Some(home) = services[..count].iter().position(|service| service.name == former.name) else {
            continue;
        };
        former.home = home;
        services[home].former = Some(services.len());
        former.wake = services[home].wake.clone();
        services.push(former);
    }
    services
}

/// Assigns the wire codes of services. Until the cluster first commits a schema version, messages use the service's own
/// code, which earlier programs know. After that each version has its own, so no node mistakes an item's version.
///
/// Both instances of a service use the same version numbers in rows.
pub fn number(services: &mut [ErasedService], decided: impl Fn(&str) -> Vec<u64>) {
    for home in (0..services.len()).filter(|service| !services[*service].is_former()).collect::<Vec<_>>() {
        let layouts = &services[home].layouts;
        let is_todays = layouts.in_use(&decided(services[home].name)) == layouts.todays_shape();
        let in_use = if is_todays { Some(home) } else { services[home].former };
        services[home].written = in_use.filter(|_| !layouts.is_mixed());
    }
    for former in (0..services.len()).filter(|service| services[*service].is_former()).collect::<Vec<_>>() {
        let home = services[services[former].home].layouts.clone();
        services[former].layouts.number_like(&home);
    }
    for service in services {
        service.wire = wire_of(service, &decided(service.name));
    }
}

/// Returns a service's wire code, given the committed schema versions. It does not change while the running program
/// knows all of them.
pub fn wire_of(service: &ErasedService, decided: &[u64]) -> u32 {
    let is_first = match service.is_former() {
        true => decided.iter().all(|shape| *shape == service.layouts.todays_shape()),
        false => service.former.is_none() && decided.is_empty(),
    };
    match is_first {
        true => service.code,
        false => wire_code(service.name, service.layouts.shape()),
    }
}

fn wire_code(name: &str, shape: u64) -> u32 {
    service_code(&format!("{name}/{shape:x}"))
}

/// Refuses a request for a schema version that is not in use, as after an ownership change.
///
/// # Errors
/// `Stale` if the cluster has since committed another version, which the sender learns through the partition version.
/// `NotReady` if this node has not seen the commit yet.
pub(crate) fn fence(
    services: &[ErasedService],
    topology: &Topology,
    service: usize,
    partition: Partition,
) -> Result<(), Failure> {
    let code = match in_use(services, topology, service) {
        now if now == service => return Ok(()),
        _ if services[service].is_former() => FailureCode::Stale,
        _ => FailureCode::NotReady,
    };
    let ver = topology.ver(partition);
    Err(Failure { code, detail: Bytes::copy_from_slice(&ver.0.to_le_bytes()) })
}

/// Returns the index of the service's instance for the schema version in use.
pub fn in_use(services: &[ErasedService], topology: &Topology, service: usize) -> usize {
    let home = &services[services[service].home];
    match home.former {
        Some(former) if topology.layout_of(home.name) != Some(home.layouts.shape()) => former,
        _ => home.home,
    }
}
