//! Durable tasks on simulated clusters, with a counterexample for each rule of `core/src/task/transitions.rs`.

#![expect(clippy::unwrap_used, reason = "a test that can't go on fails")]

use futures_util::future::try_join_all;
use rondel_core::{
    prelude::*,
    register::RegisterError,
    ring::position_of,
    task::{Next, Run, TASK_BYTES_MAX, Task, TaskState, Tasks},
    testing::{Shape, Sim, TestCluster},
};
use std::{cell::RefCell, collections::BTreeSet, time::Duration};

const NAME: &str = "job";
const WORKERS: usize = 4;

thread_local! {
    /// The attempts of this test's simulation, which runs in one thread.
    static ATTEMPTS: RefCell<Vec<Attempt>> = RefCell::default();
}

#[derive(Debug, Clone)]
struct Attempt {
    run: Run,
    node: u32,
    began_ms: u64,
}

#[wire]
#[derive(PartialEq)]
enum Job {
    Sleep {
        seconds: u64,
    },
    /// Panics in even attempts.
    Fail(String),
    Repeat {
        times: u32,
    },
}

impl Task for Job {
    const NAME: &'static str = "jobs";
    const ATTEMPTS: u32 = 4;

    async fn run(self, node: &Cluster, run: &Run) -> Result<Next<Self>, BoxError> {
        let number = (0..4).find(|number| TestCluster::name_of(*number) == node.name()).unwrap();
        let attempt = Attempt { run: run.clone(), node: number, began_ms: node.env().unix_ms() };
        ATTEMPTS.with_borrow_mut(|attempts| attempts.push(attempt));

        match self {
            Self::Sleep { seconds } => node.env().sleep(Duration::from_secs(seconds)).await,
            Self::Fail(why) if run.attempt.is_multiple_of(2) => std::panic::resume_unwind(Box::new(why)),
            Self::Fail(why) => return Err(why.into()),
            Self::Repeat { times: 0 } => {}
            Self::Repeat { times } => {
                return Ok(Next::At(run.due_ms + 2_000, Self::Repeat { times: times - 1 }));
            }
        }
        Ok(Next::Done)
    }
}

/// Anti-entropy is off, since it would repair the replicas that a scenario leaves behind on purpose.
fn run<T>(scenario: impl AsyncFnOnce(&TestCluster) -> T) -> T {
    ATTEMPTS.take();
    let sim = Sim::new(1);
    let cluster = TestCluster::new(&sim, Shape::of(3), |node| {
        node.task_with_workers::<Job>(WORKERS).without_anti_entropy()
    });
    sim.run_until(async {
        cluster.form().await;
        scenario(&cluster).await
    })
}

fn attempts() -> Vec<Attempt> {
    ATTEMPTS.with_borrow(Clone::clone)
}

fn jobs(cluster: &TestCluster) -> Tasks<Job> {
    cluster.operator().unwrap().tasks()
}

fn in_seconds(cluster: &TestCluster, seconds: u64) -> u64 {
    cluster.operator().unwrap().env().unix_ms() + seconds * 1_000
}

async fn wait(cluster: &TestCluster, seconds: u64) {
    cluster.control().sleep(Duration::from_secs(seconds)).await;
}

/// Schedules the task [`NAME`], and lets it begin.
async fn start(cluster: &TestCluster, job: Job) {
    jobs(cluster).schedule(NAME, &job, in_seconds(cluster, 0)).await.unwrap();
    wait(cluster, 1).await;
}

async fn schedule_many(cluster: &TestCluster, count: usize, job: Job, at_ms: u64) {
    let jobs = jobs(cluster);
    try_join_all((0..count).map(async |number| jobs.schedule(&format!("é {number:03}"), &job, at_ms).await))
        .await
        .unwrap();
}

async fn state(cluster: &TestCluster) -> Option<TaskState> {
    jobs(cluster).get(NAME).await.unwrap().map(|status| status.state)
}

#[test]
fn an_owner_with_a_stale_replica_does_not_run_a_task_that_is_no_longer_due() {
    run(async |cluster| {
        jobs(cluster).schedule(NAME, &Job::Sleep { seconds: 0 }, in_seconds(cluster, 20)).await.unwrap();
        wait(cluster, 1).await;
        cluster.kill(2);
        wait(cluster, 15).await;
        jobs(cluster).schedule(NAME, &Job::Sleep { seconds: 0 }, u64::MAX).await.unwrap();

        cluster.start(2);
        wait(cluster, 15).await;
        assert!(attempts().is_empty());
    });
}

#[test]
fn a_long_run_keeps_its_claim() {
    run(async |cluster| {
        start(cluster, Job::Sleep { seconds: 15 }).await;
        assert_eq!(state(cluster).await, Some(TaskState::Running));
        wait(cluster, 16).await;
        assert_eq!(attempts().len(), 1);
        assert!(state(cluster).await.is_none());
    });
}

#[test]
fn a_task_that_kills_its_nodes_fails_and_its_neighbours_finish() {
    run(async |cluster| {
        schedule_many(cluster, 9, Job::Sleep { seconds: 15 }, 0).await;
        start(cluster, Job::Sleep { seconds: 600 }).await;

        let mut crashes = 0;
        for _ in 0..300 {
            if let Some(attempt) = attempts().iter().filter(|attempt| attempt.run.name == NAME).nth(crashes) {
                crashes += 1;
                assert_eq!(attempt.run.attempt as usize, crashes);
                // On a single node, every neighbour would be interrupted each time.
                let victims = if crashes <= 2 { vec![0, 1, 2] } else { vec![attempt.node] };
                victims.into_iter().for_each(|node| cluster.restart(node));
            }
            wait(cluster, 1).await;
        }

        assert_eq!(crashes, 2 + Job::ATTEMPTS as usize);
        let failed = jobs(cluster).failed(None).await.unwrap().tasks;
        assert!(
            matches!(&failed[..], [task] if task.error.as_ref().unwrap().contains("crash")),
            "{failed:?}"
        );
        assert!(attempts().iter().all(|attempt| attempt.run.name == NAME || attempt.run.attempt <= 3));
        assert_eq!(jobs(cluster).get("é 000").await, Ok(None));
    });
}

#[test]
fn a_slow_run_does_not_revive_a_cancelled_task() {
    run(async |cluster| {
        start(cluster, Job::Sleep { seconds: 60 }).await;
        assert!(jobs(cluster).cancel(NAME).await.unwrap());
        wait(cluster, 5).await;
        assert!(state(cluster).await.is_none());
    });
}

#[test]
fn a_slow_run_does_not_delete_its_successor() {
    run(async |cluster| {
        let job = Job::Sleep { seconds: 2 };
        start(cluster, job.clone()).await;
        jobs(cluster).schedule(NAME, &job, u64::MAX).await.unwrap();
        wait(cluster, 3).await;
        assert_eq!(state(cluster).await, Some(TaskState::Scheduled(u64::MAX)));
    });
}

#[test]
fn errors_and_panics_back_off_and_end_in_the_failed_list() {
    run(async |cluster| {
        start(cluster, Job::Fail("no tea".into())).await;
        wait(cluster, 10).await;

        let [_, _, third, fourth] = attempts().try_into().unwrap();
        let failed = jobs(cluster).failed(None).await.unwrap().tasks;
        assert!(fourth.began_ms >= third.began_ms + 2_000);
        assert!(failed.iter().map(|task| task.error.as_deref()).eq([Some("panicked: no tea")]));
    });
}

#[test]
fn retries_share_their_id_and_have_rising_tokens() {
    run(async |cluster| {
        start(cluster, Job::Fail("no tea".into())).await;
        assert!(!jobs(cluster).retry(NAME).await.unwrap(), "it has not failed yet");
        wait(cluster, 10).await;
        assert!(jobs(cluster).retry(NAME).await.unwrap());
        wait(cluster, 10).await;

        assert_eq!(attempts().len(), 8);
        for pair in attempts().windows(2) {
            assert_eq!(pair[0].run.id, pair[1].run.id);
            assert!(pair[0].run.token < pair[1].run.token, "{pair:?}");
        }
    });
}

#[test]
fn a_periodic_task_is_never_early_and_has_a_new_id_each_time() {
    run(async |cluster| {
        start(cluster, Job::Repeat { times: 2 }).await;
        assert!(!jobs(cluster).schedule_if_absent(NAME, &Job::Repeat { times: 9 }, 0).await.unwrap());
        wait(cluster, 8).await;

        assert!(attempts().iter().all(|it| it.began_ms >= it.run.due_ms && it.run.attempt == 1));
        assert_eq!(attempts().iter().map(|it| it.run.id).collect::<BTreeSet<_>>().len(), 3);
    });
}

#[test]
fn an_owner_whose_clock_is_ahead_runs_no_task_early() {
    run(async |cluster| {
        let due_ms = in_seconds(cluster, 600);
        let first = cluster.owners_of(position_of(&[NAME.as_bytes()]))[0];
        cluster.control().set_unix_time(first, Duration::from_millis(due_ms));
        wait(cluster, 20).await;

        jobs(cluster).schedule(NAME, &Job::Sleep { seconds: 0 }, due_ms).await.unwrap();
        wait(cluster, 5).await;
        assert_eq!(state(cluster).await, Some(TaskState::Scheduled(due_ms)));
    });
}

#[test]
fn failed_tasks_are_listed_in_pages() {
    run(async |cluster| {
        let jobs = jobs(cluster);
        assert_eq!(jobs.failed(None).await.unwrap().tasks, []);
        let refused = jobs.schedule(NAME, &Job::Fail("x".repeat(TASK_BYTES_MAX)), 0).await;
        assert!(matches!(refused, Err(RegisterError::Request(RequestError::TooLarge { .. }))));
        assert!(!cluster.node(0).await.uses_registers());

        schedule_many(cluster, 102, Job::Fail("no tea".into()), 0).await;
        wait(cluster, 15).await;
        assert!(jobs.cancel("é 007").await.unwrap());

        let first = jobs.failed(None).await.unwrap();
        let second = jobs.failed(first.next.as_deref()).await.unwrap();
        assert_eq!((first.tasks.len(), second.tasks.len()), (100, 1));
        assert_eq!((second.tasks[0].name.as_str(), second.next), ("é 101", None));
    });
}

#[test]
fn a_backlog_uses_all_workers_and_no_more_and_runs_each_task_once() {
    run(async |cluster| {
        schedule_many(cluster, 30, Job::Sleep { seconds: 5 }, 0).await;
        wait(cluster, 4).await;
        assert_eq!(attempts().len(), 3 * WORKERS);

        // A node that shuts down finishes its runs.
        cluster.node(2).await.shutdown().await;
        wait(cluster, 30).await;
        assert_eq!(attempts().len(), 30);
        assert!(attempts().iter().all(|it| it.run.attempt == 1));
    });
}

#[test]
fn tasks_run_after_a_join_a_split_and_a_kill() {
    run(async |cluster| {
        let due_ms = in_seconds(cluster, 90);
        schedule_many(cluster, 20, Job::Sleep { seconds: 0 }, due_ms).await;
        cluster.join(3).await;
        cluster.commit().await.unwrap();
        cluster.settle().await.unwrap();
        cluster.split(32).await.unwrap();
        cluster.settle().await.unwrap();
        cluster.kill(0);
        assert!(attempts().is_empty());

        wait(cluster, (due_ms - in_seconds(cluster, 0)) / 1_000 + 15).await;
        assert_eq!(attempts().iter().map(|it| &it.run.name).collect::<BTreeSet<_>>().len(), 20);
        assert!(attempts().iter().any(|it| it.node == 3), "the new owner indexes the tasks that it receives");
    });
}

#[test]
fn a_node_that_has_restarted_often_runs_the_tasks_that_the_others_leave() {
    run(async |cluster| {
        for _ in 0..4 {
            cluster.restart(2);
            wait(cluster, 5).await;
        }

        schedule_many(cluster, 3 * WORKERS, Job::Sleep { seconds: 600 }, 0).await;
        wait(cluster, 15).await;
        assert_eq!(attempts().len(), 3 * WORKERS);
    });
}
