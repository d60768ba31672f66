//! Plays one plan with its driver, and reports the outcome.

use super::{
    combined,
    pairs::{self, Answers, Course},
    plan::Plan,
};
use parking_lot::Mutex;
use rondel_core::{
    Cluster,
    testing::{Control, Sim},
};
use std::{
    any::Any,
    fmt, io,
    panic::{AssertUnwindSafe, catch_unwind},
    sync::Arc,
    time::Duration,
};
use tokio::sync::oneshot;

/// How often, per million, a thread is preempted between a lookup and the action on it.
pub(super) const STILL_IN_A_MILLION: u32 = 3_000;
/// The default of a real node. A test cluster has no anti-entropy unless it is configured.
pub(super) const ANTI_ENTROPY_INTERVAL: Duration = Duration::from_secs(10);
/// Longer than any request or transfer takes.
pub(super) const REAP_AFTER: Duration = Duration::from_secs(40);
/// The longest request deadline in runs that collect tombstones.
pub(super) const DEADLINE_MAX: Duration = Duration::from_secs(10);

/// A violated invariant, described in one sentence. Further lines give details.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Violation(pub(crate) String);

impl fmt::Display for Violation {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(&self.0)
    }
}

/// The result of a run.
pub(crate) struct Report {
    pub(crate) violations: Vec<Violation>,
    pub(crate) trace_hash: [u8; 32],
    /// Virtual time that it took.
    pub(crate) elapsed: Duration,
    pub(crate) course: Course,
}

impl Report {
    /// How many operations there were, and how many of them were done.
    pub(crate) fn answers(&self) -> (usize, usize) {
        let done = self.course.operations.iter().filter(|operation| operation.is_done()).count();
        let Answers { asked, answered } = self.course.answers;
        (self.course.operations.len() + asked, done + answered)
    }
}

/// Plays a plan. The trace goes to `log`, if there is one.
pub(crate) fn run(plan: &Plan, log: Option<Box<dyn io::Write + Send>>) -> Report {
    let sim = Sim::new(plan.seed);
    if let Some(log) = log {
        sim.log_to(log);
    }
    let course = Arc::<Mutex<Course>>::default();
    let played = catch_unwind(AssertUnwindSafe(|| match &plan.pair {
        Some(pair) => sim.run_until(pairs::play(&pairs::Run::new(&sim, plan), pair, &course)),
        None => sim.run_until(combined::play(&sim, plan, &course)),
    }));
    let mut violations = match played {
        Ok(violations) => violations,
        Err(panic) => vec![Violation(format!("something panicked: {}", message(panic.as_ref())))],
    };
    if sim.panicked_work() > 0 {
        violations.push(Violation(format!("{} pieces of blocking work panicked", sim.panicked_work())));
    }
    let (trace_hash, elapsed) = (sim.trace_hash(), sim.elapsed());
    // Destructors of cancelled tasks may panic too. The original panic is in the report.
    let _ = catch_unwind(AssertUnwindSafe(|| drop(sim)));
    let course = course.lock().clone();
    Report { violations, trace_hash, elapsed, course }
}

fn message(panic: &(dyn Any + Send)) -> String {
    let text = panic.downcast_ref::<String>().map(String::as_str);
    text.or_else(|| panic.downcast_ref::<&str>().copied()).unwrap_or("without a word").to_owned()
}

/// Runs work as a task of a node, so that it ends when the node does.
pub(super) async fn at_node<T: Send + 'static>(
    control: &Control,
    node: &Cluster,
    patience: Duration,
    work: impl Future<Output = T> + Send + 'static,
) -> Option<T> {
    let (sender, answer) = oneshot::channel();
    node.env().spawn("client", async move {
        let _ = sender.send(work.await);
    });
    let late = control.sleep(patience);
    tokio::select! {
        biased;
        answer = answer => answer.ok(),
        () = late => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_seed_takes_the_same_course_twice() {
        let plan = Plan::draw(3);
        let (one, two) = (run(&plan, None), run(&plan, None));
        assert_eq!(one.trace_hash, two.trace_hash);
        assert!(one.course.operations.len() > 50, "{} operations", one.course.operations.len());
    }
}
