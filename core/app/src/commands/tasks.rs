//! The commands and alerts for tasks. An entity with a timer or sends counts as a task, whose name is its key.

use super::report;
use crate::{Result, escape::escape_controls, gauges::FAILED_TASKS_MAX, program::Program};
use clap::{Subcommand, ValueEnum};
use futures_util::future::{join_all, try_join_all};
use rondel_core::{
    Cluster,
    node::NodeState,
    task::{TaskFilter, TaskState, TaskStatus, UntypedTasks},
};
use std::{fmt::Write as _, time::Duration};

/// `status` must answer promptly in a cluster that has no majority.
const COUNT_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Subcommand, Debug, PartialEq, Eq)]
pub(crate) enum TaskCommand {
    /// List up to 100 tasks of each type, with their attempts and last errors. An entity is listed while it has a
    /// timer or sends
    List {
        /// The type of task or entity [default: all]
        #[arg(value_name = "TYPE")]
        kind: Option<String>,
        /// List only the tasks in this state
        #[arg(long)]
        state: Option<ListedState>,
        /// Continue after the task with this name
        #[arg(long, value_name = "NAME", requires = "kind")]
        after: Option<String>,
    },
    /// Run a failed task, timer or send again with all its attempts, or end the backoff of one that has attempts left
    Retry {
        /// The type of task or entity
        #[arg(value_name = "TYPE")]
        kind: String,
        /// The task's name, or the entity's key
        #[arg(required_unless_present = "all")]
        name: Option<String>,
        /// Retry all failed tasks of the type
        #[arg(long, conflicts_with = "name")]
        all: bool,
    },
    /// Delete a task, and drop its run in progress. Of an entity, drop only the timer or sends whose last attempt has
    /// failed, and keep its state
    Cancel {
        /// The type of task or entity
        #[arg(value_name = "TYPE")]
        kind: String,
        /// The task's name, or the entity's key
        name: String,
        /// Also drop the sends that wait behind a failed one, for the same receiver
        #[arg(long)]
        backlog: bool,
    },
}

#[derive(ValueEnum, Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ListedState {
    Scheduled,
    Running,
    Failed,
}

impl TaskCommand {
    pub(super) async fn run(self, cluster: &Cluster) -> Result<String> {
        match self {
            Self::List { kind, state, after } => {
                let types = match kind {
                    Some(kind) => vec![cluster.task_type(&kind)?],
                    None => cluster.task_types(),
                };
                list(cluster, &types, state, after.as_deref()).await
            }
            Self::Retry { kind, name: None, .. } => retry_all(&cluster.task_type(&kind)?).await,
            Self::Retry { kind, name: Some(name), .. } => {
                if !cluster.task_type(&kind)?.retry(&name).await? {
                    return Err(not_found("failed task, timer or send", &kind, &name).into());
                }
                Ok(format!("the task `{}` is due again\n", escape_controls(&name)))
            }
            Self::Cancel { kind, name, backlog } => {
                let tasks = cluster.task_type(&kind)?;
                let is_found = if backlog {
                    tasks.cancel_with_backlog(&name).await?
                } else {
                    tasks.cancel(&name).await?
                };
                if !is_found {
                    return Err(not_found("task, failed timer or failed send", &kind, &name).into());
                }
                Ok(format!("cancelled the task `{}`\n", escape_controls(&name)))
            }
        }
    }
}

/// Returns a line for each type that has failed tasks, or may have some.
pub(super) async fn alerts(cluster: &Cluster, program: &Program) -> String {
    if !cluster.uses_registers() || *cluster.state().borrow() != NodeState::Serving {
        return String::new();
    }

    let lines = cluster.task_types().into_iter().map(|tasks| async move {
        let count = match cluster.env().timeout(COUNT_TIMEOUT, tasks.count_failed(FAILED_TASKS_MAX)).await {
            Ok(Ok(0)) => return String::new(),
            Ok(Ok(FAILED_TASKS_MAX..)) => format!("{FAILED_TASKS_MAX} or more"),
            Ok(Ok(count)) => count.to_string(),
            Ok(Err(_)) | Err(_) => "unknown".to_owned(),
        };
        let kind = tasks.name();
        format!(
            "failed tasks of `{kind}`: {count}; see `{program} cluster task list {kind} --state failed`\n"
        )
    });
    join_all(lines).await.concat()
}

async fn list(
    cluster: &Cluster,
    types: &[UntypedTasks],
    state: Option<ListedState>,
    after: Option<&str>,
) -> Result<String> {
    let filter = match state {
        None => TaskFilter::All,
        Some(ListedState::Scheduled) => TaskFilter::Scheduled,
        Some(ListedState::Running) => TaskFilter::Running,
        Some(ListedState::Failed) => TaskFilter::Failed,
    };

    let mut rows = Vec::new();
    let mut continuations = String::new();
    for tasks in types {
        let kind = tasks.name();
        let page = tasks.list(filter, after).await?;
        rows.extend(page.tasks.iter().map(|task| row(kind, task, cluster.env().unix_ms())));
        if let Some(next) = page.next {
            // Quoted for a shell, since the operator will paste a name that a user may have chosen.
            let next = escape_controls(&next).replace('\'', r"'\''");
            writeln!(continuations, "there are more: repeat the command with {kind} --after='{next}'")?;
        }
    }

    if rows.is_empty() && continuations.is_empty() {
        return Ok("there are no such tasks\n".into());
    }
    Ok(report::table(["TYPE", "NAME", "STATE", "ATTEMPTS", "LAST ERROR"], rows) + &continuations)
}

fn row(kind: &str, task: &TaskStatus<()>, now_ms: u64) -> [String; 5] {
    let state = match task.state {
        TaskState::Scheduled(at_ms) if at_ms > now_ms => format!("due in {}", report::span(at_ms - now_ms)),
        TaskState::Running => "running".into(),
        TaskState::Failed => "failed".into(),
        _ => "due".into(),
    };
    let error = escape_controls(task.error.as_deref().unwrap_or_default());
    [kind.into(), escape_controls(&task.name), state, task.attempts.to_string(), error]
}

/// Goes through the names once, so that it ends even if the tasks fail again at once.
async fn retry_all(tasks: &UntypedTasks) -> Result<String> {
    let mut retried = 0;
    let mut after = None;
    loop {
        let partial =
            move |error| format!("{error}; at least {retried} tasks were retried: repeat the command");
        let page = tasks.list(TaskFilter::Failed, after.as_deref()).await.map_err(partial)?;
        let outcomes =
            try_join_all(page.tasks.iter().map(|task| tasks.retry(&task.name))).await.map_err(partial)?;

        retried += outcomes.into_iter().filter(|is_due| *is_due).count();
        after = page.next;
        if after.is_none() {
            return Ok(format!("tasks that are due again: {retried}\n"));
        }
    }
}

fn not_found(what: &str, kind: &str, name: &str) -> String {
    format!("`{kind}` has no {what} under `{}`: see `rondel cluster task list {kind}`", escape_controls(name))
}
