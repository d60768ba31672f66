//! Where a lane runs: on a thread of its own, or as a task among the node's requests.
//!
//! A task saves two context switches per job, and finds the request's data in the CPU's cache. It also delays every
//! other task of its worker, so only services with [short handlers](crate::vnode::Vnode::SHORT_HANDLERS) get one.

use super::BATCH_JOBS_MAX;
use crate::env::{Courtesy, Env, TaskHandle, YieldBackoff};
use futures_util::FutureExt as _;
use tokio::runtime::{Handle, RuntimeFlavor};

/// A job is long if its message and its row have more bytes than this together.
const SHORT_JOB_BYTES_MAX: usize = 128 << 10;

/// What runs a lane.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum LaneHost {
    Thread,
    Task,
}

/// The state that decides when a lane yields.
#[derive(Default)]
pub(crate) struct YieldPolicy {
    of_thread: Courtesy,
    of_task: YieldBackoff,
}

impl LaneHost {
    pub(crate) fn spawn(
        self,
        env: &Env,
        index: usize,
        lane: impl Future<Output = ()> + Send + 'static,
    ) -> TaskHandle {
        let lane = env.worker("lane").run_essential(lane).map(drop);
        match self {
            Self::Thread => env.spawn_thread(format!("rondel-lane-{index}"), lane),
            Self::Task => env.spawn("lane", lane),
        }
    }

    /// Lets producers add jobs to a batch of `taken` jobs. `queued` returns the number of jobs in the mailbox.
    ///
    /// A task yields even if its batch is full, or a backlog would starve the other tasks of its worker.
    pub(crate) async fn give_way(
        self,
        env: &Env,
        policy: &mut YieldPolicy,
        taken: usize,
        queued: impl Fn() -> usize,
    ) {
        match self {
            Self::Thread if taken == BATCH_JOBS_MAX => {}
            Self::Thread => policy.of_thread.give_way(env, queued),
            Self::Task => {
                if policy.of_task.should_yield(taken) {
                    tokio::task::yield_now().await;
                    policy.of_task.yielded(taken + queued());
                }
            }
        }
    }

    /// Runs a job that handles this many bytes. During a long job, another thread takes over the worker's other tasks.
    pub(crate) fn run(self, bytes: usize, job: impl FnOnce()) {
        let can_hand_over = || {
            Handle::try_current().is_ok_and(|runtime| runtime.runtime_flavor() == RuntimeFlavor::MultiThread)
        };
        if self == Self::Task && bytes > SHORT_JOB_BYTES_MAX && can_hand_over() {
            tokio::task::block_in_place(job);
        } else {
            job();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::{sync::mpsc, time::Duration};

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn the_only_worker_runs_other_tasks_during_a_long_job() {
        let (env, (done, finished)) = (Env::production(), tokio::sync::oneshot::channel());
        LaneHost::Task.spawn(&env.clone(), 0, async move {
            let (ran, has_run) = mpsc::channel();
            env.spawn("other", async move { ran.send(()).unwrap() });
            LaneHost::Task.run(SHORT_JOB_BYTES_MAX + 1, || {
                done.send(has_run.recv_timeout(Duration::from_secs(60))).unwrap();
            });
        });
        assert_eq!(finished.await.unwrap(), Ok(()));
    }

    #[tokio::test]
    async fn a_long_job_also_runs_on_a_runtime_with_one_thread() {
        let mut has_run = false;
        LaneHost::Task.run(usize::MAX, || has_run = true);
        assert!(has_run);
    }
}
