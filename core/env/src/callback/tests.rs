use super::journal::CallJournal;
use crate::Env;
use futures_util::future::join_all;
use std::{
    path::Path,
    sync::{Arc, Barrier, mpsc},
    time::Duration,
};

#[tokio::test]
async fn a_panic_ends_only_its_call_and_is_counted_with_its_text() {
    let env = Env::production();
    let callback = env.callback("users", "index");

    let error = callback.call(|| panic!("no @")).unwrap_err();
    assert_eq!(error.to_string(), "`index` of `users` panicked: no @");
    callback.run(None, async { panic!("again") }).await.unwrap_err();
    assert_eq!(callback.run(None, async { 7 }).await, Ok(7));

    let faults = env.callback_faults().remove(0);
    assert_eq!((faults.panics, faults.last_panic.as_deref()), (2, Some("again")));
}

#[tokio::test]
async fn blocked_callbacks_hold_up_neither_each_other_nor_the_only_thread_of_the_node() {
    let env = Env::production();
    let barrier = Arc::new(Barrier::new(64));

    let calls = (0..64).map(|_| {
        let barrier = barrier.clone();
        let timer = env.sleep(Duration::from_millis(1));
        env.callback("jobs", "run").run(None, async move {
            timer.await;
            barrier.wait().is_leader()
        })
    });
    assert_eq!(join_all(calls).await.iter().filter(|outcome| **outcome == Ok(true)).count(), 1);
}

#[tokio::test]
async fn a_blocked_call_is_reported_before_it_returns() {
    let env = Env::production();
    let (release, released) = mpsc::channel();

    let call = env.callback("jobs", "run").run(None, async move { released.recv() });
    let observe = async {
        while env.callback_faults().is_empty() {
            env.sleep(Duration::from_millis(50)).await;
        }
        release.send(()).unwrap();
    };
    assert_eq!(tokio::join!(call, observe).0, Ok(Ok(())));
    assert_eq!(env.callback_faults()[0].blocks, 1);
}

/// Starts a node whose process ends during the call for `subject`, by keeping the journal as it was at that moment.
async fn crash_during(path: &Path, subject: &str) -> Env {
    let env = Env::production();
    env.open_call_journal(path.into()).await.unwrap();

    let content = env.callback("mirror", "on_change").call_for(subject, || std::fs::read(path));
    std::fs::write(path, content.unwrap().unwrap()).unwrap();
    env
}

#[tokio::test]
async fn a_call_that_has_ended_two_processes_waits_until_the_program_changes() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("calls");
    let waits =
        |env: &Env, subject| env.callback("mirror", "on_change").check_quarantine(env, subject).is_err();

    crash_during(&path, "ada").await;
    let second = crash_during(&path, "ada").await;
    assert_eq!(second.callback_faults()[0].crashes, 1);
    assert!(!waits(&second, "ada"));

    let third = crash_during(&path, "ada").await;
    assert!(waits(&third, "ada") && !waits(&third, "bob"));

    let fixed = CallJournal::open(&path, !third.program_id(), third.now()).unwrap();
    assert_eq!(fixed.quarantine(&third.callback("mirror", "on_change").0, "ada", third.now()), None);
}
