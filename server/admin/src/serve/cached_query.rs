//! A cache for the parts of the status that need cluster-wide queries.
//!
//! A query runs in the background, only when a status is requested. That request gets the previous result unless the
//! new one arrives quickly.

use rondel_core::env::Env;
use std::time::{Duration, Instant};
use tokio::sync::watch;

/// How long a status request waits for a query that it has started. `rondel doctor` gives the whole request two seconds.
const WAIT_MAX: Duration = Duration::from_secs(1);

/// The latest result of a query.
#[derive(Debug, Default)]
pub(super) struct CachedQuery<T>(watch::Sender<QueryState<T>>);

#[derive(Debug, Default)]
struct QueryState<T> {
    result: T,
    is_running: bool,
    /// The earliest start of the next query.
    due: Option<Instant>,
}

impl<T: Clone + Send + Sync + 'static> CachedQuery<T> {
    /// Returns the latest result, after starting `query` with the previous one if it is due.
    ///
    /// `pause` maps the duration of a query to the pause before the next one.
    pub(super) async fn latest<F: Future<Output = T> + Send + 'static>(
        &self,
        env: &Env,
        pause: fn(Duration) -> Duration,
        query: impl FnOnce(T) -> F,
    ) -> T {
        let began = env.now();
        let starts = self.0.send_if_modified(|state| {
            let starts = !state.is_running && state.due.is_none_or(|due| due <= began);
            state.is_running |= starts;
            starts
        });

        if starts {
            let running = query(self.0.borrow().result.clone());
            let state = self.0.clone();
            let clock = env.clone();
            env.spawn("status query", async move {
                let result = running.await;
                let now = clock.now();
                let due = Some(now + pause(now.saturating_duration_since(began)));
                state.send_replace(QueryState { result, is_running: false, due });
            });

            let mut state = self.0.subscribe();
            let _ = env
                .timeout(WAIT_MAX, async { state.wait_for(|state| !state.is_running).await.is_ok() })
                .await;
        }
        self.0.borrow().result.clone()
    }
}
