//! Commit hooks around transactions.

use super::*;
use futures_util::future::select;
use rondel_core::{env::BoxFuture, vnode::BoxError};
use rondel_kv::{Content, HookedWrite, ScriptRunner};
use std::{
    pin::pin,
    sync::{
        Arc, Mutex,
        atomic::{AtomicU32, Ordering::Relaxed},
    },
};
use tokio::sync::Semaphore;

#[test]
fn a_pre_commit_hook_changes_values_or_refuses_the_whole_transaction() {
    let calls = AtomicU32::new(0);
    let hooks = Hooks::default().pre_commit("number", move |_, key, _| match key {
        b"bad" => Err("no".into()),
        _ => Ok(Content::text(calls.fetch_add(1, Relaxed).to_string())),
    });

    run(1, hooks, async |_, node| {
        node.set_props(json!({ "precommit": [{ "name": "number" }] })).await;
        let items = [put("a", "x"), check("bad", TransactionCondition::Absent)];
        for outcome in [TransactionOutcome::Committed, TransactionOutcome::Repeated] {
            assert_eq!(node.send_as(&root(), Some("t"), &items).await.unwrap().outcome(), outcome);
        }

        assert_refused(node.send(&[put("a", "x"), delete("bad")]).await, ErrorCode::Refused, "no (items[1])");
        assert_eq!(node.values(&["a"]).await, ["0"]);
    });
}

#[test]
fn post_commit_hooks_run_only_for_committed_changes() {
    run_with_script(async |node, script| {
        node.commit(&[put("a", "1")]).await;
        assert_eq!(script.calls(node).await, ["a=1"]);

        node.send(&[put("a", "x"), check("none", TransactionCondition::Present)]).await.unwrap();
        let items = [delete("a"), delete("none"), check("c", TransactionCondition::Absent), put("b", "2")];
        node.commit_after(&items, async { assert_eq!(script.calls(node).await, [""; 0]) }).await;
        assert_eq!(script.calls(node).await, ["a=", "b=2"]);
    });
}

#[test]
fn post_commit_hooks_get_the_sum_and_pre_commit_hooks_exclude_adds() {
    run_with_script(async |node, script| {
        node.commit(&[add("a", 2)]).await;
        node.commit(&[add("a", 3), add("b", -1)]).await;
        assert_eq!(script.calls(node).await, ["a=2", "a=5", "b=-1"]);

        node.set_props(json!({ "precommit": [{ "name": "number" }] })).await;
        assert_refused(node.send(&[add("a", 1)]).await, ErrorCode::Refused, "pre-commit hooks");
    });
}

#[test]
fn a_transaction_waits_for_room_in_the_backlog_but_needs_only_one_place() {
    run_with_script(async |node, script| {
        let items: Vec<_> = (0..ITEMS_MAX).map(|key| put(&key.to_string(), "1")).collect();
        let place = script.backlog.acquire().await.unwrap();
        assert_refused(node.send(&items).await, ErrorCode::Overloaded, "overload");
        assert_eq!(node.values(&["0"]).await, [""]);

        drop(place);
        node.commit(&items).await;
        assert_eq!(script.calls(node).await.len(), ITEMS_MAX);
    });
}

#[test]
fn post_commit_hooks_run_although_the_client_has_gone() {
    run_with_script(async |node, script| {
        let mut breakpoint = node.cluster.breakpoint(Stage::Commit, "", Interruption::Pause);
        select(pin!(node.send(&[put("a", "1")])), pin!(breakpoint.reached())).await;

        drop(breakpoint);
        assert_eq!(script.calls(node).await, ["a=1"]);
    });
}

#[test]
fn repeats_after_an_unknown_outcome_run_the_post_commit_hooks_once_with_the_committed_value() {
    run_with_script(async |node, script| {
        node.set_props(json!({ "precommit": [{ "name": "number" }] })).await;
        let send = async || node.send_as(&root(), Some("t"), &[put("a", "1")]).await;
        let breakpoint = node.cluster.breakpoint(Stage::Release, "", Interruption::Pause);
        assert_refused(send().await, ErrorCode::OutcomeUnknown, "same idempotency key");
        drop(breakpoint);

        for _ in 0..2 {
            assert_eq!(send().await.unwrap().outcome(), TransactionOutcome::Repeated);
        }
        assert_eq!(script.calls(node).await, ["a=1"]);
    });
}

fn run_with_script(test: impl AsyncFnOnce(&Node, &RecordingScript)) {
    let script = RecordingScript { calls: Arc::default(), backlog: Arc::new(Semaphore::new(1)) };
    let calls = AtomicU32::new(1);
    let number = Hooks::default()
        .pre_commit("number", move |_, _, _| Ok(Content::text(calls.fetch_add(1, Relaxed).to_string())));

    run(1, number.script_runner(script.clone()), async |_, node| {
        node.set_props(json!({ "postcommit": [{ "name": "script:record" }] })).await;
        test(&node, &script).await;
    });
}

/// A post-commit script whose backlog has one place.
#[derive(Clone)]
struct RecordingScript {
    calls: Arc<Mutex<Vec<String>>>,
    backlog: Arc<Semaphore>,
}

impl RecordingScript {
    /// Lets background calls finish, and takes them as `key=value`.
    async fn calls(&self, node: &Node) -> Vec<String> {
        node.advance(1).await;
        std::mem::take(&mut self.calls.lock().unwrap())
    }
}

impl ScriptRunner for RecordingScript {
    fn check(&self, _: &str) -> Result<(), BoxError> {
        Ok(())
    }

    fn pre_commit(&self, _: &str, write: HookedWrite) -> BoxFuture<Result<Content, BoxError>> {
        Box::pin(async { Ok(write.content) })
    }

    fn post_commit(&self, _: &str, write: HookedWrite) -> BoxFuture {
        let call = format!("{}={}", write.key.escape_ascii(), write.content.value.escape_ascii());
        self.calls.lock().unwrap().push(call);
        Box::pin(async {})
    }

    fn reserve_post_commit(&self, _: &Bucket, _: usize) -> BoxFuture<Box<dyn Send>> {
        let backlog = self.backlog.clone();
        Box::pin(async { Box::new(backlog.acquire_owned().await) as Box<dyn Send> })
    }
}
