//! Rolling schema upgrades: items keep the previous schema version until the cluster commits the current one
//! ([`Layouts::until_all_upgraded`](crate::vnode::Layouts::until_all_upgraded)).
//!
//! Until then an upgraded node looks like any other. Rows, messages and digests have the previous version, so the rest
//! of core needs no special case, and only the application's functions see current items. Such a service is registered
//! twice on the same rows: with current items, and with *former* ones. [`in_use`] selects one for a topology. A request
//! that began with the other is refused, as after an ownership change.

use super::{
    layouts::{Convert, WayBack},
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
    pub(crate) fn into_former(self) -> Option<Self> {
        let (layouts, schema) = self.layouts.clone().into_former()?;
        let (up, WayBack { down, digest, refuses_loss }) = layouts.ways()?;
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
            salvage: None,
            register_expiry: None,
            import: None,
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
    pub(crate) fn is_former(&self) -> bool {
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
pub(crate) fn together(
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
pub(crate) fn number(services: &mut [ErasedService], decided: impl Fn(&str) -> Vec<u64>) {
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
pub(crate) fn wire_of(service: &ErasedService, decided: &[u64]) -> u32 {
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
pub(crate) fn in_use(services: &[ErasedService], topology: &Topology, service: usize) -> usize {
    let home = &services[services[service].home];
    match home.former {
        Some(former) if topology.layout_of(home.name) != Some(home.layouts.shape()) => former,
        _ => home.home,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        reply::ReplyTo,
        table::{Entry, Keyed, Update},
        testing::{Shape, Sim, TestCluster},
        vnode::{
            BoxError, Ctx, Layouts, Merged, Registry, State, Storage, Vnode,
            master::{RowRequest, core_message},
        },
    };
    use rondel_proto::{Msg, Wire, frame::Head, message, wire};
    use std::time::Duration;

    #[wire(crate = rondel_proto)]
    struct Unnamed {
        number: u32,
    }

    #[wire(crate = rondel_proto)]
    #[derive(Default)]
    struct Named {
        number: u32,
        name: String,
    }

    #[message(id = 1, write, crate = rondel_proto)]
    struct Name {
        name: String,
    }

    impl Entry for Named {
        const NAME: &'static str = "named";

        fn merge(&mut self, other: Self) {
            self.number = self.number.max(other.number);
            self.name = std::mem::take(&mut self.name).max(other.name);
        }

        fn messages(on: &mut Registry<Keyed<Self>>) {
            on.on::<Name>();
        }

        fn layouts(on: &mut Layouts<Self>) {
            on.was::<Unnamed>(|old| Self { number: old.number, name: String::new() })
                .until_all_upgraded(|new| Unnamed { number: new.number });
        }
    }

    impl Update<Named> for Name {
        fn update(name: &Msg<Self>, entry: &mut Named, _: &mut Ctx<'_, Named>) -> Result<(), Refusal> {
            (entry.number, entry.name) = (7, name.name.as_str().to_owned());
            Ok(())
        }
    }

    /// Digests cover the logical content: here, the number.
    struct Numbers;

    impl State for Numbers {
        type Item = Named;

        fn merge(_: &Msg<Named>, _: &Msg<Named>) -> Merged<Named> {
            Merged::Held
        }

        fn digest(_: &[u8], item: &Msg<Named>) -> Digest {
            Digest(item.number.to_native().into())
        }

        fn layouts(on: &mut Layouts<Named>) {
            <Named as Entry>::layouts(on);
            on.with_digest::<Unnamed>(|_, item| Digest(item.number.to_native().into()));
        }
    }

    impl Vnode for Numbers {
        const NAME: &'static str = "numbers";
        type Config = ();

        fn open((): &(), _: Partition) -> Result<Self, BoxError> {
            Ok(Self)
        }

        fn messages(_: &mut Registry<Self>) {}
    }

    #[test]
    fn former_items_have_the_digests_that_the_program_before_gives_them() {
        let digest = |service: ErasedService, item: Bytes| {
            (service.into_former().unwrap().digest)(b"key", &item).unwrap()
        };
        let item = Unnamed { number: 7 }.encode();
        let of_numbers = digest(ErasedService::new::<Numbers>((), Storage::Durable), item.clone());
        assert_eq!(of_numbers, Digest(7));
        let of_bytes = digest(ErasedService::new::<Keyed<Named>>((), Storage::Durable), item.clone());
        assert_eq!(of_bytes, Digest::of(&[b"key", &item]));
    }

    /// An owner that stores names is asked by a node that has not seen that schema version.
    #[test]
    fn nothing_is_answered_in_a_layout_that_lacks_what_was_acknowledged() {
        let sim = Sim::new(1);
        let application = |node: crate::node::Builder| node.table::<Named>(Storage::Durable);
        let cluster = TestCluster::new(&sim, Shape::of(1), application);
        sim.run_until(async {
            cluster.form().await;
            let node = cluster.node(0).await;
            node.table::<Named>().update("key", Name { name: "Ada".to_owned() }).await.unwrap();
            let (shared, key) = (node.shared(), Bytes::from_static(b"key"));
            let topology = shared.topology().unwrap();
            let position = (shared.master.services[0].position)(&key);
            let wire = shared.master.services[shared.master.services[0].former.unwrap()].wire;
            assert_eq!(wire, shared.master.services[0].code, "as the program before knows it");
            let head = Head { position, ..Head::of(wire, core_message::FETCH) };
            let (reply, answer) = ReplyTo::channel();
            let request = RowRequest {
                head,
                key,
                body: Bytes::new(),
                deadline: shared.env.now() + Duration::from_secs(10),
                reply,
            };
            shared.master.request(&topology, shared.master.service_of(&head).unwrap(), request);
            assert_eq!(answer.await.map_err(|failure| failure.code), Err(FailureCode::Stale));
        });
    }
}
