//! Planned changes fail no request: a graceful stop, and slots that move.

use bytes::Bytes;
use futures_util::future::{join, join_all, join3};
use rondel_core::{
    env::Env,
    local::{Answer, CoverageOptions, Responder, Scope},
    message,
    proto::Msg,
    register::Register,
    request::IndexQuery,
    ring::Bits,
    table::{Entry, Keyed, Update},
    testing::{Link, Shape, Sim, TestCluster},
    vnode::{Ctx, Index, Refusal, Registry, Storage},
    wire,
};
use std::{cell::Cell, collections::BTreeMap, time::Duration};

/// Long enough for a new cluster to have compared its replicas.
const QUIET: Duration = Duration::from_secs(12);
const RESPONDER_TIME: Duration = Duration::from_secs(1);

#[wire]
#[derive(Default)]
struct Mark {
    is_set: bool,
}

/// Not declared idempotent, so a lost coordinator leaves its outcome unknown.
#[message(id = 1, write)]
struct SetMark {}

#[message(id = 2, reply = bool)]
struct SlowQuestion {}

struct SlowResponder(Env);

#[wire]
struct Setting {
    value: u32,
}

impl Entry for Mark {
    const NAME: &'static str = "marks";
    const ENTRIES: u32 = 1;

    fn merge(&mut self, other: Self) {
        self.is_set |= other.is_set;
    }

    fn entries(&self, _: &[u8], out: &mut Index) {
        out.add(b"all", b"marks");
    }

    fn messages(on: &mut Registry<Keyed<Self>>) {
        on.on::<SetMark>();
    }
}

impl Update<Mark> for SetMark {
    fn update(_: &Msg<Self>, mark: &mut Mark, _: &mut Ctx<'_, Mark>) -> Result<(), Refusal> {
        mark.is_set = true;
        Ok(())
    }
}

impl Responder<Keyed<Mark>> for SlowResponder {
    type Question = SlowQuestion;

    async fn answer(&self, _: &Msg<SlowQuestion>, _: &Scope) -> Result<Answer<bool>, Refusal> {
        self.0.sleep(RESPONDER_TIME).await;
        Ok(Answer::Ready(true))
    }
}

impl Register for Setting {
    const NAME: &'static str = "settings";
}

fn all_marks() -> IndexQuery {
    IndexQuery { field: Bytes::from_static(b"all"), ..IndexQuery::default() }
}

/// Repeats `request` while `goes_on`, and returns the longest time that one took.
async fn slowest(sim: &Sim, goes_on: impl Fn() -> bool, request: impl AsyncFn()) -> Duration {
    let mut longest = Duration::ZERO;
    while goes_on() {
        let began = sim.elapsed();
        request().await;
        longest = longest.max(sim.elapsed() - began);
    }
    longest
}

#[test]
fn a_graceful_stop_fails_no_request_of_another_node() {
    for seed in 0..4 {
        let sim = Sim::new(seed);
        let cluster = TestCluster::new(&sim, Shape::of(4), |node| {
            node.table::<Mark>(Storage::Durable).register::<Setting>()
        });
        sim.run_until(async {
            cluster.form().await;
            let entry = cluster.node(0).await;
            let marks = entry.table::<Mark>();
            let settings = entry.registers::<Setting>();
            settings.set("first", &Setting { value: 0 }).await.unwrap();
            sim.sleep(QUIET).await;

            // Some forwarded requests arrive long after later control messages, as on a busy machine.
            sim.net().set_link(0, 3, Link { spike_chance: 0.2, ..Link::default() });
            let is_over = Cell::new(false);
            let stop = async {
                sim.sleep(Duration::from_millis(100)).await;
                cluster.node(3).await.shutdown().await;
                cluster.kill(3);
                sim.sleep(Duration::from_millis(100)).await;
                is_over.set(true);
            };
            let writers = (0..24).map(async |value| {
                let key = format!("key-{value}");
                let write = async || match value % 3 {
                    0 => marks.update(key.clone(), SetMark {}).await.unwrap(),
                    _ => _ = settings.set(key.as_str(), &Setting { value }).await.unwrap(),
                };
                slowest(&sim, || !is_over.get(), write).await
            });
            let query = async || _ = marks.query(&all_marks()).await.unwrap();

            let ((), writes, query) =
                join3(stop, join_all(writers), slowest(&sim, || !is_over.get(), query)).await;
            let write = writes.into_iter().max().unwrap();
            assert!(
                write.max(query) < Duration::from_secs(1),
                "seed {seed}: a write takes {write:?}, and a query {query:?}"
            );
        });
    }
}

#[test]
fn coverage_queries_end_although_slots_move_faster_than_they_run() {
    const PARTITIONS: u32 = 256;
    const KEYS: usize = 200;

    let sim = Sim::new(1);
    let shape = Shape { bits: Bits::of_count(PARTITIONS).unwrap(), ..Shape::of(3) };
    let cluster = TestCluster::new(&sim, shape, |node| node.table::<Mark>(Storage::Durable));
    sim.run_until(async {
        cluster.form().await;
        let entry = cluster.node(0).await;
        let marks = entry.table::<Mark>();
        for key in 0..KEYS {
            marks.update(format!("key-{key}"), SetMark {}).await.unwrap();
        }

        cluster.join(3).await;
        let mut handles = Vec::new();
        for number in cluster.nodes() {
            let node = cluster.node(number).await;
            handles.push(node.service::<Keyed<Mark>>().coverage(SlowResponder(node.env().clone())));
        }
        sim.sleep(QUIET).await;

        // The latency spreads the moves over time.
        let latency = Duration::from_millis(80);
        sim.net().set_links(Link { latency_min: latency, latency_max: latency, ..Link::perfect() });
        cluster.commit().await.unwrap();
        let began = sim.elapsed();

        let query = async || assert_eq!(marks.query(&all_marks()).await.unwrap().entries.len(), KEYS);
        let question = async || {
            let covered = handles[0].ask(&SlowQuestion {}, &CoverageOptions::default()).await.unwrap();
            let mut answers = BTreeMap::<u16, usize>::new();
            for partition in covered.replies.iter().flat_map(|(scope, _)| &scope.partitions) {
                *answers.entry(*partition).or_default() += 1;
            }

            assert_eq!(answers.len(), PARTITIONS as usize);
            answers.retain(|_, count| *count > 1);
            assert_eq!(answers.into_keys().collect::<Vec<_>>(), covered.contested);
        };
        let is_moving = || entry.ring().unwrap().partitions.iter().flatten().any(|slot| slot.next.is_some());
        let (query, question) =
            join(slowest(&sim, is_moving, query), slowest(&sim, is_moving, question)).await;

        let handoff = sim.elapsed() - began;
        assert!(query.max(question) < handoff / 3, "queries take {query:?} and {question:?} of {handoff:?}");
    });
}

#[test]
fn an_answer_survives_a_new_partition_version_that_takes_no_slot_from_its_node() {
    let sim = Sim::new(1);
    let cluster = TestCluster::new(&sim, Shape::of(3), |node| {
        node.table::<Mark>(Storage::Durable).register::<Setting>()
    });
    sim.run_until(async {
        cluster.form().await;
        let entry = cluster.node(0).await;
        entry.registers::<Setting>().set("first", &Setting { value: 0 }).await.unwrap();
        let mut handles = Vec::new();
        for number in cluster.nodes() {
            let node = cluster.node(number).await;
            handles.push(node.service::<Keyed<Mark>>().coverage(SlowResponder(node.env().clone())));
        }
        sim.sleep(QUIET).await;

        // A new floor for fencing tokens raises the version of every partition.
        let raise_versions = async {
            sim.sleep(RESPONDER_TIME / 4).await;
            entry.operator().raise_register_tokens(1 << 40).await.unwrap();
        };
        let began = sim.elapsed();
        let (covered, ()) =
            join(handles[0].ask(&SlowQuestion {}, &CoverageOptions::default()), raise_versions).await;

        assert!(covered.unwrap().missing.is_empty());
        assert!(sim.elapsed() - began < RESPONDER_TIME * 2, "the responders have run twice");
    });
}
