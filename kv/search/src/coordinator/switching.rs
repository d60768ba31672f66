//! Runs a search on one [generation](crate::generations) of its index, and starts it again if the index switches.

use super::{Coordinator, Execution};
use crate::{Error, SearchOptions, scheduler::ClientId};
use futures_util::{FutureExt as _, future::BoxFuture};
use rondel_fulltext::QueryText;
use std::time::{Duration, Instant};

impl Coordinator {
    /// Admits a search, parses its query, and runs `search` until the deadline.
    pub(super) async fn execute<'a, T: Send>(
        &'a self,
        client: ClientId,
        index: &str,
        text: &QueryText,
        options: &SearchOptions,
        search: impl Fn(Execution<'a>) -> BoxFuture<'a, Result<T, Error>> + Sync,
    ) -> Result<T, Error> {
        let started = (!options.allows_stale).then(|| self.env.now());
        let attempts = || async {
            loop {
                let generations = self.specs.generations(index)?;
                let chosen = generations.for_search(started, self.env.now());
                let execution = match self.begin(client, chosen.clone(), text, options).await {
                    // The query may name a field that only the new schema has.
                    Err(Error::Invalid(_)) if chosen.id != generations.target.id => {
                        self.begin(client, generations.target.clone(), text, options).await?
                    }
                    execution => execution?,
                };

                let is_stale = generations.is_outdated(&execution.spec).into();
                tokio::select! {
                    biased;
                    outcome = search(Execution { is_stale, ..execution }) => return outcome,
                    () = self.switched(index, chosen.id, started) => {}
                }
            }
        };
        self.admission.run(client, || attempts().boxed()).await
    }

    /// Waits until a search should use another generation than the one with this id, which owners may then delete.
    async fn switched(&self, index: &str, id: u32, started: Option<Instant>) {
        while self.specs.generations(index).is_ok_and(|it| it.for_search(started, self.env.now()).id == id) {
            self.env.sleep(POLL_PERIOD).await;
        }
    }
}

const POLL_PERIOD: Duration = Duration::from_millis(100);
