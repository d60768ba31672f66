//! These tests use real threads, since simulated time stands still during a computation.

use super::*;
use futures_util::future::join_all;
use tokio::sync::mpsc;

const ANN: ClientId = ClientId(1);
const BOB: ClientId = ClientId(2);

#[tokio::test]
async fn endless_computations_let_others_finish_and_stop_when_dropped() {
    let env = Env::production();
    let scheduler = Scheduler::new(&env, 1);
    let (started, mut starts) = mpsc::unbounded_channel();
    let endless = move || {
        started.send(()).unwrap();
        loop {
            checkpoint();
        }
    };
    let endless = join_all(vec![endless; 5].into_iter().map(|work| scheduler.run::<()>(ANN, work)));

    let others = async {
        for _ in 0..5 {
            starts.recv().await.unwrap();
        }
        assert_eq!(scheduler.run(ANN, || 7).await, Ok(7));
        assert!(scheduler.0.long.try_acquire(ANN).is_none());
        assert!(scheduler.0.long.try_acquire(BOB).is_some());
    };
    tokio::select! {
        _ = endless => unreachable!(),
        () = others => {}
    }

    // The channel closes when the last computation has been unwound.
    while starts.recv().await.is_some() {}
}

#[tokio::test]
async fn a_call_without_checkpoints_does_not_block_another_client() {
    let scheduler = Scheduler::new(&Env::production(), 1);
    let barrier = Arc::new(std::sync::Barrier::new(2));
    let meet = move || barrier.wait().is_leader();

    let outcomes = join_all([ANN, BOB].map(|client| scheduler.run(client, meet.clone()))).await;
    assert!(outcomes.iter().all(Result::is_ok));
}

#[tokio::test]
async fn a_panic_fails_only_its_own_computation() {
    let scheduler = Scheduler::new(&Env::production(), 1);
    for _ in 0..3 {
        assert_eq!(scheduler.run::<()>(ANN, || panic!("work that fails")).await, Err(WorkLost));
    }
    assert_eq!(scheduler.run_once(ANN, || 7).await, Ok(7));
}
