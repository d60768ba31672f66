//! Concurrent adds to a fresh key, alone and in transactions that also add to a second key.
//!
//! Each add owns one decimal digit of the sum, so a sum shows how often each has taken effect.

use super::Bank;
use crate::sim::combined::{client::Checked, site::CheckResult, workloads::Failure};
use bytes::Bytes;
use futures_util::future::try_join_all;
use rondel_kv::{AddFailure, Addition, Bucket, TransactError, TransactionItem, TransactionOptions};

/// The amount of each add, and whether it is part of a transaction.
const ADDS: [(i64, bool); 4] = [(1, false), (10, false), (100, true), (1_000, true)];
/// Admits any three of the adds.
const SUM_MAX: i64 = 1_110;

/// The key of all adds, and that of only the transactions.
type Tallies = [(Bucket, Bytes); 2];

impl Bank<'_> {
    pub(super) async fn race_adds(self) -> CheckResult {
        let bucket =
            Bucket::typed(self.objects.bucket.kind().to_vec(), "tallies").expect("the names are valid");
        let race = self.site.run.next_version();
        let keys: Tallies = ["all", "paired"].map(|name| (bucket.clone(), format!("{race}-{name}").into()));

        let responses =
            try_join_all(ADDS.map(|(by, is_paired)| self.add(keys.clone(), by, is_paired))).await?;
        let Ok(tallies) = self.read_tallies(keys).await? else { return Ok(()) };
        if self.site.ledger().bank.has_accepted_loss || explains(tallies, &responses) {
            return Ok(());
        }
        Err(format!("at {:.3?}, the adds {ADDS:?} give {responses:?}, and leave {tallies:?}", self.now()))
    }

    /// Returns the sum. A violated bound is a [`Failure::Conflict`].
    async fn add(self, keys: Tallies, by: i64, is_paired: bool) -> Checked<i64> {
        let addition = Addition { by, min: None, max: Some(SUM_MAX) };
        let keys = keys.into_iter().take(1 + usize::from(is_paired));
        let items: Vec<_> = keys.map(|(bucket, key)| TransactionItem::add(&bucket, key, addition)).collect();

        self.pause().await;
        self.send("an add", async |_, node| {
            match node.kv.transact(items, TransactionOptions::default()).await {
                Ok(transacted) => transacted.sums[0].ok_or_else(|| Failure::wrong("an add has no sum")),
                Err(TransactError::AddFailed { adds, .. }) if adds == [(0, AddFailure::AboveMax)] => {
                    Err(Failure::Conflict)
                }
                Err(error @ TransactError::AddFailed { .. }) => Err(Failure::wrong(error)),
                Err(TransactError::Transaction(error)) if !error.nothing_was_done() => {
                    Err(Failure::Unknown(error.to_string()))
                }
                Err(error) => Err(Failure::refused(error)),
            }
        })
        .await
    }

    async fn read_tallies(self, keys: Tallies) -> Checked<[i64; 2]> {
        self.send("a joint read of sums", move |_, node| async move {
            let found = node.kv.read_together(&keys, None).await.map_err(Failure::refused)?;

            let mut tallies = [0_i64; 2];
            for (tally, found) in tallies.iter_mut().zip(found) {
                if let Some(found) = found {
                    *tally =
                        serde_json::from_slice(&found.siblings[0].content.value).map_err(Failure::wrong)?;
                }
            }
            Ok(tallies)
        })
        .await
    }
}

/// Whether each add has taken effect as often as its response says, atomically, and within the bound.
fn explains([all, paired]: [i64; 2], responses: &[Result<i64, Failure>]) -> bool {
    let times = |sum: i64, by: i64| sum / by % 10;
    let is_part = |sum: i64| ADDS.iter().all(|&(by, _)| times(sum, by) <= times(all, by));

    all <= SUM_MAX
        && ADDS.into_iter().zip(responses).all(|((by, is_paired), response)| {
            let fits = match response {
                Ok(sum) => times(*sum, by) == 1 && times(all, by) == 1 && is_part(*sum),
                Err(Failure::Unknown(_)) => times(all, by) <= 1,
                Err(Failure::Conflict) => all + by == SUM_MAX + 1,
                Err(_) => times(all, by) == 0,
            };
            fits && times(paired, by) == times(all, by) * i64::from(is_paired)
        })
}
