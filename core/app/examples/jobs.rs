//! An at-least-once job queue. Each line typed at any node is a shell command, which an idle node runs under a lease.
//! If that node dies, the lease expires and another node runs the job again.
//!
//! ```text
//! jobs --data a --found 3
//! jobs --data b --port 7410 --join TOKEN
//! jobs --data c --port 7420 --join TOKEN
//! ```

#![expect(clippy::print_stdout, reason = "it talks to its user")]

use rondel_app::prelude::*;
use std::time::Duration;
use tokio::{
    io::{AsyncBufReadExt, BufReader},
    process::Command,
};

/// How long a lease lasts unless the worker renews it.
const HELD_MS: u64 = 10_000;
const SAYS_EVERY: Duration = Duration::from_millis(HELD_MS / 3);
/// Attempts after which a job is no longer retried.
const TRIES_MAX: u64 = 5;
/// The key of the single queue that holds all jobs.
const QUEUE: &str = "all";

#[wire]
#[derive(Default, Mergeable)]
struct Job {
    command: Latest<String>,
    added_ms: Latest<u64>,
    tries: Counter,
    /// When the lease expires, or `None` if the job is free.
    held_until_ms: Latest<Option<u64>>,
}

#[wire]
#[derive(Default, Mergeable)]
struct Queue {
    jobs: Items<Job>,
}

/// The first owner runs all updates. Unless nodes fail, no two workers therefore get the same job, and `hold` and
/// `done` find the job that `take` returned.
#[table("jobs", by_first_owner)]
impl Queue {
    #[update(1)]
    fn add(&mut self, command: String, ctx: &mut Ctx<Self>) -> Result<Id, Refusal> {
        let mut job = Job::default();
        job.command.set(command, ctx)?;
        job.added_ms.set(ctx.unix_ms(), ctx)?;
        self.jobs.add(job, ctx)
    }

    /// Leases the oldest free job to the caller.
    #[update(2)]
    fn take(&mut self, ctx: &mut Ctx<Self>) -> Result<Option<(Id, String)>, Refusal> {
        let Some(id) = self.free().first().copied() else { return Ok(None) };
        self.jobs.update(id, ctx, |job, ctx| job.tries.add(1, ctx))?;
        self.hold(id, ctx)?;
        let command = self.jobs.get(id).and_then(|job| job.command.get().cloned());
        Ok(command.map(|command| (id, command)))
    }

    /// Renews the lease. Returns false if the job is already done.
    #[update(3)]
    fn hold(&mut self, id: Id, ctx: &mut Ctx<Self>) -> Result<bool, Refusal> {
        let until_ms = ctx.unix_ms() + HELD_MS;
        Ok(self.jobs.update(id, ctx, |job, ctx| job.held_until_ms.set(Some(until_ms), ctx))?.is_some())
    }

    #[update(4)]
    fn done(&mut self, id: Id, ctx: &mut Ctx<Self>) -> Result<bool, Refusal> {
        self.jobs.remove(id, ctx)
    }

    /// When the earliest lease expires.
    fn wakes_ms(&self) -> Option<u64> {
        self.jobs.iter().filter_map(|(_, job)| job.held_until_ms.get().copied().flatten()).min()
    }

    /// Frees the jobs whose leases have expired.
    #[wake(5)]
    fn give_back(&mut self, ctx: &mut Ctx<Self>) -> Result<(), Refusal> {
        let now_ms = ctx.unix_ms();
        let is_overdue =
            |job: &Job| job.held_until_ms.get().copied().flatten().is_some_and(|until| until <= now_ms);
        let overdue: Vec<Id> =
            self.jobs.iter().filter(|(_, job)| is_overdue(job)).map(|(id, _)| id).collect();
        for id in overdue {
            self.jobs.update(id, ctx, |job, ctx| job.held_until_ms.set(None, ctx))?;
        }
        Ok(())
    }

    /// Returns the jobs that are not leased, oldest first.
    #[read]
    fn free(&self) -> Vec<Id> {
        let is_free = |job: &Job| job.held_until_ms.get().copied().flatten().is_none();
        let free = self.jobs.iter().filter(|(_, job)| is_free(job) && job.tries.get() < TRIES_MAX);
        let mut free: Vec<_> = free.map(|(id, job)| (job.added_ms.get().copied(), id)).collect();
        free.sort_unstable();
        free.into_iter().map(|(_, id)| id).collect()
    }
}

/// Runs a job and keeps renewing its lease. If the job fails, it is retried once the lease expires.
async fn run(queue: &Table<Queue>, id: Id, command: &str) -> Result<()> {
    println!("begins: {command}");
    let mut running = Command::new("sh").args(["-c", command]).kill_on_drop(true).spawn()?;
    let mut says = tokio::time::interval(SAYS_EVERY);
    let ended = loop {
        tokio::select! {
            ended = running.wait() => break ended?,
            // After an error, the next tick retries the renewal.
            _ = says.tick() => if let Ok(false) = queue.hold(QUEUE, id).deadline(SAYS_EVERY).await {
                println!("somebody else has done it: {command}");
                return Ok(());
            },
        }
    };
    if !ended.success() {
        return Err(format!("{command}: {ended}").into());
    }
    // Removal is idempotent, so retrying is safe.
    while let Err(error) = queue.done(QUEUE, id).await {
        println!("done, and not taken off the list yet: {error}");
        says.tick().await;
    }
    println!("ended: {command}");
    Ok(())
}

/// Runs jobs one at a time as they become free.
async fn work(queue: &Table<Queue>) -> Result<()> {
    let mut free = queue.free(QUEUE).watch();
    while free.next().await.is_some() {
        while let Some((id, command)) = queue.take(QUEUE).await? {
            run(queue, id, &command).await?;
        }
    }
    Ok(())
}

async fn serve(node: Running) -> Result<()> {
    let queue = node.table::<Queue>();
    let mut lines = BufReader::new(tokio::io::stdin()).lines();
    let adds = async {
        while let Some(command) = lines.next_line().await? {
            if let Err(error) = queue.add(QUEUE, command.clone()).await {
                let whether = if error.nothing_was_done() { "not" } else { "perhaps" };
                println!("{whether} added: {command}: {error}");
            }
        }
        // Standard input is closed. The node keeps running jobs.
        node.stopping().await;
        Ok(())
    };
    let works = async {
        loop {
            if let Err(error) = work(&queue).await {
                println!("a job was given up here: {error}");
            }
            // Back off: causes such as a lost quorum rarely clear at once.
            node.env().sleep(Duration::from_secs(1)).await;
        }
    };
    tokio::select! {
        added = adds => added,
        () = works => Ok(()),
        () = node.stopping() => Ok(()),
    }
}

fn main() -> ExitCode {
    app().args(&[]).table::<Queue>(Durable).run(serve)
}

#[cfg(test)]
mod tests {
    use super::*;
    use rondel_core::testing::{Shape, Sim, TestCluster};
    use std::collections::BTreeMap;

    /// The job of a worker that dies goes to another worker. Without failures, no job is leased twice.
    #[test]
    fn each_job_is_done_though_its_first_worker_dies() {
        let sim = Sim::new(1);
        let cluster = TestCluster::new(&sim, Shape::of(3), |node| node.table::<Queue>(Durable));
        sim.run_until(async {
            cluster.form().await;
            let queue = cluster.node(0).await.table::<Queue>();
            for number in 0..6 {
                queue.add(QUEUE, number.to_string()).await.unwrap();
            }
            let mut taken = BTreeMap::new();
            for node in 0..3 {
                let queue = cluster.node(node).await.table::<Queue>();
                let (id, command) = queue.take(QUEUE).await.unwrap().unwrap();
                assert_eq!(taken.insert(id, command), None);
            }
            cluster.kill(2);
            let mut free = queue.free(QUEUE).watch();
            while free.next().await.unwrap().len() < 6 {}
            while let Some((id, command)) = queue.take(QUEUE).await.unwrap() {
                taken.insert(id, command);
                assert!(queue.done(QUEUE, id).await.unwrap());
            }
            assert_eq!(taken.len(), 6);
        });
    }
}
