//! Services defined with `#[table]` and `#[vnode]`, on three nodes with failures.

use rondel_core::{
    prelude::*,
    testing::{Shape, Sim, TestCluster},
};
use std::time::Duration;

/// A queue of jobs: what replicated programs most often need, and most often get wrong by hand.
#[wire]
#[derive(Default, Mergeable)]
struct Queue {
    jobs: Items<Job>,
    done: Counter,
}

#[wire]
#[derive(Default, Mergeable)]
struct Job {
    text: Latest<String>,
    tries: Counter,
}

/// Why a job is not taken.
#[wire]
#[derive(PartialEq, Eq)]
enum NotTaken {
    Unknown,
    TriedTooOften(u64),
}

#[table("queue")]
impl Queue {
    #[update(1)]
    fn add(&mut self, text: String, ctx: &mut Ctx<Self>) -> Result<Id, Refusal> {
        let mut job = Job::default();
        job.text.set(text, ctx)?;
        self.jobs.add(job, ctx)
    }

    /// Counts a try, and refuses the third one.
    #[update(2)]
    fn take(&mut self, id: Id, ctx: &mut Ctx<Self>) -> Result<Result<String, NotTaken>, Refusal> {
        let taken = self.jobs.update(id, ctx, |job, ctx| {
            let tries = job.tries.add(1, ctx)?;
            Ok((tries, job.text.get().cloned().unwrap_or_default()))
        })?;
        Ok(match taken {
            None => Err(NotTaken::Unknown),
            Some((tries, _)) if tries > 2 => Err(NotTaken::TriedTooOften(tries)),
            Some((_, text)) => Ok(text),
        })
    }

    #[update(3)]
    fn finish(&mut self, id: Id, ctx: &mut Ctx<Self>) -> Result<bool, Refusal> {
        let was_there = self.jobs.remove(id, ctx)?;
        if was_there {
            self.done.add(1, ctx)?;
        }
        Ok(was_there)
    }

    #[read]
    fn waiting(&self) -> Vec<String> {
        self.jobs.iter().filter_map(|(_, job)| job.text.get().cloned()).collect()
    }

    #[read]
    fn tries(&self, id: Id) -> u64 {
        self.jobs.get(id).map_or(0, |job| job.tries.get())
    }

    #[read]
    fn done(&self) -> u64 {
        self.done.get()
    }
}

/// A word that is forgotten after a while.
#[wire]
#[derive(Default, Mergeable)]
struct Cached {
    held: Latest<(String, u64)>,
}

#[table("cached")]
impl Cached {
    fn ends_ms(&self) -> Option<u64> {
        self.held.get().map(|(_, ends)| *ends)
    }

    #[update(1)]
    fn put(&mut self, text: String, for_ms: u64, ctx: &mut Ctx<Self>) -> Result<(), Refusal> {
        self.held.set((text, ctx.unix_ms() + for_ms), ctx)
    }

    #[read]
    fn text(&self) -> Option<String> {
        self.held.get().map(|(text, _)| text.clone())
    }
}

#[derive(Clone)]
struct Greeting(String);

struct Ping {
    greeting: Greeting,
}

#[vnode("ping")]
impl Ping {
    fn open(greeting: &Greeting, _: rondel_core::ring::Partition) -> Result<Self, BoxError> {
        Ok(Self { greeting: greeting.clone() })
    }

    #[ask(1)]
    fn greet(&self, name: String, ctx: &Ctx) -> String {
        format!("{}, {name}: you asked about {:?}", self.greeting.0, ctx.key())
    }
}

fn cluster(sim: &Sim) -> TestCluster {
    TestCluster::new(sim, Shape::of(3), |node| {
        node.table::<Queue>(Durable).table::<Cached>(Memory).service::<Ping>(Greeting("hello".into()))
    })
}

#[test]
fn a_queue_goes_on_with_any_node_down_and_forgets_nothing() {
    let sim = Sim::new(301);
    let cluster = cluster(&sim);
    sim.run_until(async {
        cluster.form().await;
        let mut ids = Vec::new();
        for down in 0..3 {
            cluster.kill(down);
            let queues = cluster.node((down + 1) % 3).await.table::<Queue>();
            ids.push(queues.add("mail", format!("letter {down}")).await.unwrap());
            assert_eq!(queues.take("mail", ids[0]).await.unwrap().is_ok(), down < 2, "the third try");
            cluster.start(down);
            cluster.settle().await.unwrap();
        }
        let queues = cluster.node(0).await.table::<Queue>();
        assert_eq!(queues.tries("mail", ids[0]).await.unwrap(), 2, "what was refused has changed nothing");
        assert_eq!(queues.take("mail", ids[0]).await.unwrap(), Err(NotTaken::TriedTooOften(3)));
        assert!(queues.finish("mail", ids[0]).await.unwrap());
        assert!(!queues.finish("mail", ids[0]).await.unwrap());
        assert_eq!(queues.take("mail", ids[0]).await.unwrap(), Err(NotTaken::Unknown));
        let mut waiting = queues.waiting("mail").need(Need::All).await.unwrap();
        waiting.sort();
        assert_eq!(waiting, ["letter 1", "letter 2"]);
        assert_eq!(queues.done("mail").await.unwrap(), 1);
    });
}

#[test]
fn an_entry_with_an_end_ends_without_another_word() {
    let sim = Sim::new(302);
    let cluster = cluster(&sim);
    sim.run_until(async {
        cluster.form().await;
        let cache = cluster.node(1).await.table::<Cached>();
        cache.put("ada", "1815".into(), 60_000).await.unwrap();
        assert_eq!(cache.text("ada").await.unwrap().as_deref(), Some("1815"));
        sim.sleep(Duration::from_secs(61)).await;
        assert_eq!(cache.text("ada").await.unwrap(), None);
    });
}

#[test]
fn a_service_without_data_answers_from_any_node() {
    let sim = Sim::new(303);
    let cluster = cluster(&sim);
    sim.run_until(async {
        cluster.form().await;
        let ping = cluster.node(2).await.service::<Ping>();
        assert_eq!(ping.greet("k", "ann".into()).await.unwrap(), "hello, ann: you asked about b\"k\"");
    });
}
