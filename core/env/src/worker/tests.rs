//! Supervision with the production backend, which catches real panics.

use super::*;
use std::sync::{
    Arc,
    atomic::{AtomicU32, Ordering},
};
use tokio::sync::{mpsc, oneshot};

#[tokio::test]
async fn a_worker_is_restarted_after_each_panic_until_it_returns() {
    let env = Env::production();
    let runs = Arc::new(AtomicU32::new(0));

    let work = |runs: Arc<AtomicU32>| {
        let run = runs.fetch_add(1, Ordering::Relaxed);
        assert!(run != 0, "before the future exists");
        async move { assert!(run != 1, "in\nrun {run}") }
    };
    env.worker("handoff").run(runs.clone(), work).await;

    assert_eq!(runs.load(Ordering::Relaxed), 3);
    let status = env.workers().remove(0);
    assert_eq!((status.name, status.health, status.panics), ("handoff", WorkerHealth::Restarted, 2));
    assert_eq!(status.failure.unwrap().message, "in run 1");
    assert_eq!(env.essential_panic().now_or_never(), None);
}

#[tokio::test]
async fn an_essential_panic_reaches_only_its_own_node() {
    let env = Env::production();
    let other_node = env.with_own_clock();

    env.worker("log").spawn_essential(async { panic!("bug") });

    assert_eq!(env.essential_panic().await.to_string(), "the worker `log` has panicked: bug");
    assert_eq!(env.workers()[0].health, WorkerHealth::Stopped);
    assert_eq!(other_node.essential_panic().now_or_never(), None);
}

#[tokio::test]
async fn work_that_runs_once_stays_stopped_without_failing_the_node() {
    let env = Env::production();
    let (running, ended) = oneshot::channel::<()>();

    env.worker("import").spawn_once(async move {
        let _running = running;
        panic!("bug");
    });
    ended.await.unwrap_err();

    assert_eq!(env.workers()[0].health, WorkerHealth::Stopped);
    assert_eq!(env.essential_panic().now_or_never(), None);
}

#[tokio::test]
async fn a_periodic_worker_counts_its_errors_and_ends_with_its_guard() {
    let env = Env::production();
    let (sender, mut passes) = mpsc::unbounded_channel();
    let task = env.worker("sweeper").spawn_periodic(Duration::from_millis(1), sender, |sender| async move {
        sender.send(()).unwrap();
        Err("no quorum")
    });

    passes.recv().await.unwrap();
    passes.recv().await.unwrap();
    drop(task.abort_on_drop());
    let mut count = 2;
    while passes.recv().await.is_some() {
        count += 1;
    }

    let status = env.workers().remove(0);
    assert_eq!((status.errors, status.panics, status.since_success), (count, 0, None));
    assert_eq!(status.failure.unwrap().message, "no quorum");
}

#[tokio::test]
async fn a_pass_hangs_while_nothing_wakes_it_whatever_its_neighbours_do() {
    let env = Env::production();
    let worker = env.worker("sweeper");
    let health_after = |samples: u32| {
        (0..samples).for_each(|_| env.sample_workers());
        env.workers()[0].health
    };
    let (sender, mut steps) = mpsc::unbounded_channel::<()>();
    let mut pass = Box::pin(worker.watch(async move { while steps.recv().await.is_some() {} }));

    assert_eq!((&mut pass).now_or_never(), None);
    assert_eq!(health_after(299), WorkerHealth::Healthy);

    // Neither another pass nor a poll on behalf of other work is progress.
    worker.watch(async {}).await;
    assert_eq!((&mut pass).now_or_never(), None);
    assert_eq!(health_after(1), WorkerHealth::Hung);
    assert_eq!(env.workers()[0].failure.as_ref().unwrap().age, Duration::from_mins(5));

    sender.send(()).unwrap();
    assert_eq!(health_after(299), WorkerHealth::Healthy);
    assert_eq!(health_after(1), WorkerHealth::Hung);

    drop(pass);
    assert_eq!(health_after(1_000), WorkerHealth::Healthy);
}
