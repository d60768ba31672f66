//! Loads of transactions that move money between two accounts.
//!
//! Rondel's commits carry an idempotency key, as those of its clients do. etcd's `Txn` has none.

use crate::{
    Answers, etcd,
    owned_keys::{Link, Target, probe},
    riak,
};
use anyhow::{Context as _, ensure};
use bytes::Bytes;
use futures_util::future::{FutureExt as _, LocalBoxFuture, try_join_all};
use rondel_proto::riak::{
    ErrorCode,
    transaction::{TransactionCondition, TransactionOp, TransactionOutcome},
};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

/// The number of accounts of each client, or of all clients under contention.
pub const ACCOUNTS: usize = 4;
/// The length of a stored balance.
pub const VALUE_BYTES: usize = size_of::<i64>();
/// How long a client retries one transfer.
const TRANSFER_WITHIN: Duration = Duration::from_secs(60);
/// The number of clients whose coordinator is killed, and how long they run before that.
const INTERRUPTED_CLIENTS: usize = 8;
const KILL_AFTER: Duration = Duration::from_secs(1);
/// The shortest time for which each key is written after the kill.
const PROBE_FOR: Duration = Duration::from_millis(100);

/// The requests of one transfer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Mode {
    /// A commit that requires the versions that the client has written last. It can't be used under contention.
    Commit,
    /// A read of both accounts, and a commit that requires their versions. After a conflict both are repeated: at once
    /// in etcd, and after a turn in Rondel, as its clients do.
    ReadAndCommit,
    /// A commit without conditions.
    Unconditional,
}

/// The parameters of a closed-loop load.
#[derive(Debug, Clone)]
pub struct Load<'a> {
    /// Where the accounts are stored.
    pub target: Target,
    /// The addresses over which clients are spread.
    pub hosts: &'a [String],
    /// The number of clients, each with one transfer in flight.
    pub clients: usize,
    /// Whether all clients share their accounts.
    pub is_contended: bool,
    /// The requests of one transfer.
    pub mode: Mode,
    /// How long the load runs before it is measured.
    pub warmup: Duration,
    /// How long it is measured.
    pub measured: Duration,
}

/// One client's transfers that ended after the warm-up.
#[derive(Debug, Clone, Default)]
pub struct Progress {
    /// The duration of each transfer with its retries, which is also the gap between two commits.
    pub latencies: Vec<Duration>,
    /// The number of attempts that did not commit.
    pub retries: usize,
}

/// For each key, the time from a node's death until a write succeeded.
#[derive(Debug, Clone)]
pub struct Recovery {
    /// The keys of the transfers that the node was coordinating.
    pub interrupted: Vec<Duration>,
    /// As many keys that no transaction has used.
    pub untouched: Vec<Duration>,
}

/// Runs the load on new accounts, and returns the results of all clients and of each.
///
/// # Errors
/// A request fails for another reason than contention, or conditional transfers have changed the total.
pub fn run<'a>(load: &'a Load<'a>) -> LocalBoxFuture<'a, anyhow::Result<(Answers, Vec<Progress>)>> {
    // Boxing makes this optimised crate compile the future, instead of the caller that polls it.
    drive_all(load).boxed_local()
}

/// Calls `kill` while `victim` coordinates transfers, and then writes their keys through the `survivors`.
///
/// # Errors
/// A transfer fails before the kill, or a key stays unavailable for 20 s.
pub async fn recovery(
    target: Target,
    victim: &str,
    survivors: &[String],
    kill: impl FnOnce() -> anyhow::Result<()>,
) -> anyhow::Result<Recovery> {
    let interrupted = new_keys(2 * INTERRUPTED_CLIENTS);
    let untouched = new_keys(interrupted.len());
    let mut clients =
        try_join_all(interrupted.chunks(2).map(|keys| Client::open(target, victim, keys))).await?;

    let now = Instant::now();
    let load = clients.iter_mut().map(|client| client.drive(Mode::Commit, now, TRANSFER_WITHIN));
    if let Ok(ended_early) = tokio::time::timeout(KILL_AFTER, try_join_all(load)).await {
        ended_early?;
    }
    kill()?;

    let end = Instant::now() + PROBE_FOR;
    let probe_all = |keys: Vec<String>| {
        try_join_all(
            keys.into_iter().zip(survivors.iter().cycle()).map(|(key, host)| probe(target, host, key, end)),
        )
    };
    let (interrupted, untouched) = tokio::try_join!(probe_all(interrupted), probe_all(untouched))?;
    Ok(Recovery { interrupted, untouched })
}

async fn drive_all(load: &Load<'_>) -> anyhow::Result<(Answers, Vec<Progress>)> {
    let keys = new_keys(if load.is_contended { ACCOUNTS } else { ACCOUNTS * load.clients });
    let mut clients = Vec::new();
    for (host, keys) in load.hosts.iter().cycle().zip(keys.chunks(ACCOUNTS).cycle()).take(load.clients) {
        clients.push(Client::open(load.target, host, keys).await?);
    }

    let from = Instant::now() + load.warmup;
    let measured_from = SystemTime::now().duration_since(UNIX_EPOCH)? + load.warmup;
    let progress =
        try_join_all(clients.iter_mut().map(|client| client.drive(load.mode, from, load.measured))).await?;

    if load.mode != Mode::Unconditional {
        let Client { link, accounts } = &mut clients[0];
        ensure!(link.refresh(accounts).await?, "the accounts are unavailable after the load");
        let total: i64 = accounts.iter().map(|account| account.balance).sum();
        ensure!(total == 0, "the transfers have changed the total by {total}");
    }

    let mut latencies: Vec<_> = progress.iter().flat_map(|client| &client.latencies).copied().collect();
    latencies.sort_unstable();
    let measured_from_unix_ms = u64::try_from(measured_from.as_millis())?;
    Ok((Answers { measured_from_unix_ms, latencies, ..Answers::default() }, progress))
}

fn new_keys(count: usize) -> Vec<String> {
    (0..count).map(|_| format!("account-{:016x}", fastrand::u64(..))).collect()
}

struct Client {
    link: Link,
    accounts: Vec<Account>,
}

/// An account as a client has last seen it.
#[derive(Default)]
struct Account {
    key: String,
    balance: i64,
    /// The version in Rondel.
    context: Option<Bytes>,
    /// The version in etcd.
    revision: Option<i64>,
}

impl Client {
    /// Connects, and sets the balances to zero.
    async fn open(target: Target, host: &str, keys: &[String]) -> anyhow::Result<Self> {
        let mut link = Link::connect(target, host).await?;
        let mut accounts: Vec<_> =
            keys.iter().map(|key| Account { key: key.clone(), ..Account::default() }).collect();
        ensure!(link.commit(&mut accounts, Mode::Unconditional).await?, "{host} cannot open the accounts");
        Ok(Self { link, accounts })
    }

    async fn drive(&mut self, mode: Mode, from: Instant, measured: Duration) -> anyhow::Result<Progress> {
        let mut progress = Progress::default();
        while Instant::now() < from + measured {
            fastrand::shuffle(&mut self.accounts);
            let began = Instant::now();
            while !self.transfer(mode).await? {
                ensure!(mode != Mode::Commit, "a commit has failed without contention");
                ensure!(began.elapsed() < TRANSFER_WITHIN, "a transfer has failed for {TRANSFER_WITHIN:?}");
                progress.retries += usize::from(Instant::now() >= from);

                if let (Link::Rondel(link), Mode::ReadAndCommit) = (&mut self.link, mode) {
                    link.take_turn(&[0, 1].map(|index| self.accounts[index].key.clone())).await?;
                }
            }

            if Instant::now() >= from {
                progress.latencies.push(began.elapsed());
            }
        }
        Ok(progress)
    }

    /// Attempts a transfer between the first two accounts, and returns whether it has committed.
    async fn transfer(&mut self, mode: Mode) -> anyhow::Result<bool> {
        let pair = &mut self.accounts[..2];
        if mode == Mode::ReadAndCommit && !self.link.refresh(pair).await? {
            return Ok(false);
        }

        pair[0].balance -= 1;
        pair[1].balance += 1;
        self.link.commit(pair, mode).await
    }
}

impl Link {
    /// Refreshes the accounts in one transaction. Returns false if the node asks for a retry.
    async fn refresh(&mut self, accounts: &mut [Account]) -> anyhow::Result<bool> {
        let keys: Vec<_> = accounts.iter().map(|account| account.key.clone()).collect();
        let balance = |value: &[u8]| value.try_into().map(i64::from_be_bytes);

        match self {
            Self::Rondel(link) => {
                let Some(objects) = unless_busy(link.get_together(&keys).await)? else { return Ok(false) };
                for (account, object) in accounts.iter_mut().zip(objects) {
                    let object = object.context("an account has disappeared")?;
                    account.balance = balance(&object.value)?;
                    account.context = Some(object.context);
                }
            }
            Self::Etcd(link) => {
                let found = link.get_together(&keys).await?;
                ensure!(found.len() == keys.len(), "an account has disappeared");
                for (account, found) in accounts.iter_mut().zip(found) {
                    account.balance = balance(&found.value)?;
                    account.revision = found.mod_revision;
                }
            }
        }
        Ok(true)
    }

    /// Writes the accounts in one transaction, and notes their new versions. Returns whether it has committed.
    async fn commit(&mut self, accounts: &mut [Account], mode: Mode) -> anyhow::Result<bool> {
        let value = |account: &Account| Bytes::copy_from_slice(&account.balance.to_be_bytes());

        match self {
            Self::Rondel(link) => {
                let items = accounts.iter().map(|account| {
                    let context = account.context.clone();
                    let mut item = riak::conditional_item(
                        TransactionOp::Put,
                        &account.key,
                        Some(value(account)),
                        context,
                    );
                    if mode == Mode::Unconditional {
                        item.vclock = None;
                        item.set_condition(TransactionCondition::Any);
                    }
                    item
                });
                let result = link.transact(items.collect(), Some(fastrand::u128(..))).await;
                let Some(response) = unless_busy(result)? else { return Ok(false) };

                for (account, result) in accounts.iter_mut().zip(&response.results) {
                    account.context.clone_from(&result.vclock);
                }
                Ok(response.outcome() == TransactionOutcome::Committed)
            }
            Self::Etcd(link) => {
                let writes = accounts.iter().map(|account| etcd::KeyValue {
                    key: account.key.clone().into(),
                    mod_revision: account.revision.filter(|_| mode != Mode::Unconditional),
                    value: value(account),
                });
                let revision = link.put_together(writes).await?;

                accounts.iter_mut().for_each(|account| account.revision = revision);
                Ok(revision.is_some())
            }
        }
    }
}

/// Returns `None` for the error of a transaction that has waited for others until its timeout.
fn unless_busy<T>(result: Result<T, riak::Error>) -> Result<Option<T>, riak::Error> {
    match result {
        Err(riak::Error::Server(_, Some(ErrorCode::Unavailable))) => Ok(None),
        result => result.map(Some),
    }
}
