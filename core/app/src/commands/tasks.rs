//! The commands and alerts for tasks. An entity with a timer or sends counts as a task, whose name is its key.

use super::report;
use crate::{Result, escape::escape_controls, gauges::FAILED_TASKS_MAX, program::Program};
use clap::{Subcommand, ValueEnum};
use futures_util::future::{join, join_all, try_join_all};
use rondel_core::{
    Cluster,
    entity::{MissingMethod, PendingWork},
    node::NodeState,
    task::{TaskFilter, TaskState, TaskStatus, UntypedTasks},
};
use std::{fmt::Write as _, time::Duration};

/// `status` must answer promptly in a cluster that has no majority.
const COUNT_TIMEOUT: Duration = Duration::from_secs(2);
const SHOWN_MAX: usize = 1_000;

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
    /// List the timers and undelivered sends of an entity, with their ids and arguments
    Show {
        /// The type of entity
        #[arg(value_name = "TYPE")]
        kind: String,
        /// The entity's key
        key: String,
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
        /// Retry only the entity's timer or send with this id, from `task show`
        #[arg(long, value_parser = parse_id, conflicts_with = "all")]
        id: Option<u128>,
    },
    /// Delete a task, and drop its run in progress. Of an entity, drop only the timers and sends that have failed, and
    /// keep its state
    Cancel {
        /// The type of task or entity
        #[arg(value_name = "TYPE")]
        kind: String,
        /// The task's name, or the entity's key
        name: String,
        /// Also drop the sends that wait behind a failed one, for the same receiver
        #[arg(long)]
        backlog: bool,
        /// Drop only the entity's timer or send with this id, from `task show`, even if it has not failed
        #[arg(long, value_parser = parse_id)]
        id: Option<u128>,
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
            Self::Show { kind, key } => show(cluster, &cluster.task_type(&kind)?, &key).await,
            Self::Retry { kind, name: Some(name), id, .. } => {
                let tasks = cluster.task_type(&kind)?;
                let is_found = match id {
                    Some(id) => tasks.retry_work(&name, id).await?,
                    None => tasks.retry(&name).await?,
                };
                if !is_found {
                    return Err(not_found("failed task, timer or send", &kind, &name, id).into());
                }
                Ok(format!("the task `{}` is due again\n", escape_controls(&name)))
            }
            Self::Cancel { kind, name, backlog, id } => {
                cancel(&cluster.task_type(&kind)?, &name, id, backlog).await
            }
        }
    }
}

async fn show(cluster: &Cluster, tasks: &UntypedTasks, key: &str) -> Result<String> {
    let mut pending = tasks.pending(key).await?;
    if pending.is_empty() {
        return Ok(format!("`{}` has no timer or send under `{}`\n", tasks.name(), escape_controls(key)));
    }
    pending.sort_by_key(|work| work.error.is_none());

    let now_ms = cluster.env().unix_ms();
    let rows = pending.iter().take(SHOWN_MAX).map(|work| {
        let state = work.state.map_or_else(|| "queued".into(), |state| state_text(state, now_ms));
        let error = escape_controls(work.error.as_deref().unwrap_or_default());
        [
            format!("{:032x}", work.id),
            state,
            work.attempts.to_string(),
            escape_controls(&work.kind.to_string()),
            error,
        ]
    });
    let table = report::table_in_order(["ID", "STATE", "ATTEMPTS", "WORK", "LAST ERROR"], rows.collect());
    Ok(table + &omitted(pending.len()))
}

async fn cancel(tasks: &UntypedTasks, name: &str, id: Option<u128>, with_backlog: bool) -> Result<String> {
    let before = tasks.pending(name).await?;
    let is_found = match id {
        Some(id) => tasks.cancel_work(name, id, with_backlog).await?,
        None if with_backlog => tasks.cancel_with_backlog(name).await?,
        None => tasks.cancel(name).await?,
    };
    if !is_found {
        let what = if id.is_some() { "timer or send" } else { "task, failed timer or failed send" };
        return Err(not_found(what, tasks.name(), name, id).into());
    }

    // The output may be the only record of a dropped send's arguments.
    let mut out = match id {
        Some(_) => String::new(),
        None => format!("cancelled the task `{}`\n", escape_controls(name)),
    };
    let is_chosen =
        |work: &&PendingWork| id.map_or(work.state == Some(TaskState::Failed), |id| work.id == id);
    let dropped: Vec<_> = before.iter().filter(is_chosen).collect();
    for work in dropped.iter().take(SHOWN_MAX) {
        write!(out, "dropped the {}", escape_controls(&work.kind.to_string()))?;
        if with_backlog {
            write!(out, ", and the {} behind it", sends_behind(work, &before))?;
        }
        writeln!(out)?;
    }
    Ok(out + &omitted(dropped.len()))
}

fn sends_behind(work: &PendingWork, all: &[PendingWork]) -> usize {
    // Only the first send for each receiver has a state.
    let later = all.iter().skip_while(|other| other.id != work.id).skip(1);
    later.take_while(|other| other.state.is_none()).count()
}

fn omitted(count: usize) -> String {
    if count > SHOWN_MAX { format!("and {} more\n", count - SHOWN_MAX) } else { String::new() }
}

fn parse_id(text: &str) -> std::result::Result<u128, &'static str> {
    u128::from_str_radix(text, 16).map_err(|_| "expected the hexadecimal id that `task show` prints")
}

/// Returns a line for each type that has failed tasks, or may have some, and for each method that only stored sends have.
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
    let missing = cluster.task_types().into_iter().map(|tasks| async move {
        let Ok(Ok(Some(backlog))) = cluster.env().timeout(COUNT_TIMEOUT, tasks.backlog()).await else {
            return String::new();
        };
        let line = |MissingMethod { entity, number, sender, .. }: &MissingMethod| {
            format!(
                "this release lacks `#[call({number})]` of `{entity}`, which stored sends name; see `{program} cluster task show {} {}`\n",
                tasks.name(),
                quoted(sender)
            )
        };
        backlog.missing_methods.iter().map(line).collect()
    });

    let lines = join(join_all(lines), join_all(missing)).await;
    lines.0.concat() + &lines.1.concat()
}

/// Quotes a name for a shell, since the operator will paste one that a user may have chosen.
fn quoted(name: &str) -> String {
    format!("'{}'", escape_controls(name).replace('\'', r"'\''"))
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
            writeln!(
                continuations,
                "there are more: repeat the command with {kind} --after={}",
                quoted(&next)
            )?;
        }
    }

    if rows.is_empty() && continuations.is_empty() {
        return Ok("there are no such tasks\n".into());
    }
    Ok(report::table(["TYPE", "NAME", "STATE", "ATTEMPTS", "LAST ERROR"], rows) + &continuations)
}

fn row(kind: &str, task: &TaskStatus<()>, now_ms: u64) -> [String; 5] {
    let error = escape_controls(task.error.as_deref().unwrap_or_default());
    [
        kind.into(),
        escape_controls(&task.name),
        state_text(task.state, now_ms),
        task.attempts.to_string(),
        error,
    ]
}

fn state_text(state: TaskState, now_ms: u64) -> String {
    match state {
        TaskState::Scheduled(at_ms) if at_ms > now_ms => format!("due in {}", report::span(at_ms - now_ms)),
        TaskState::Running => "running".into(),
        TaskState::Failed => "failed".into(),
        _ => "due".into(),
    }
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

fn not_found(what: &str, kind: &str, name: &str, id: Option<u128>) -> String {
    let shown = escape_controls(name);
    match id {
        Some(_) => format!(
            "`{shown}` has no {what} with this id: see `rondel cluster task show {kind} {}`",
            quoted(name)
        ),
        None => format!("`{kind}` has no {what} under `{shown}`: see `rondel cluster task list {kind}`"),
    }
}
