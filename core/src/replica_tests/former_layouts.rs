//! Rows in the layouts of earlier programs.

use crate::{
    reply::{FailureCode, ReplyTo},
    ring::Partition,
    table::{Entry, Keyed, Update},
    testing::{Shape, Sim, TestCluster},
    vnode::{
        BoxError, Ctx, Digest, Layouts, Merged, Refusal, Registry, State, Storage, Vnode,
        master::{RowRequest, core_message},
        service::ErasedService,
    },
};
use bytes::Bytes;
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
    let digest =
        |service: ErasedService, item: Bytes| (service.into_former().unwrap().digest)(b"key", &item).unwrap();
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
