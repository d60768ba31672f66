//! Finds a node that answers. Each command is a new client, which would otherwise wait out its timeout at a frozen one.

use super::{addresses::Listener, probe};
use crate::{admin_client, rt};
use futures_util::{StreamExt as _, stream::FuturesUnordered};
use std::time::Duration;

/// How long a node may take before the next one is asked too.
const HEAD_START: Duration = Duration::from_millis(150);
/// After this long without any answer, the command's own timeout takes over.
const TIMEOUT: Duration = Duration::from_secs(2);

/// Moves the nodes that stay silent behind the others. A node that refuses connections keeps its place, as it costs no time.
pub(super) fn silent_last(wanted: Listener, mut hosts: Vec<String>) -> Vec<String> {
    if hosts.len() < 2 {
        return hosts;
    }

    let asked = hosts.clone();
    let silent =
        rt::block_on_thread("health", async move || find_silent(wanted, &asked).await).unwrap_or_default();
    hosts.sort_by_key(|host| silent.contains(host));
    hosts
}

/// Leaves out the nodes that stay silent while another answers, for a command that sends requests to all.
pub(super) fn without_silent(wanted: Listener, mut hosts: Vec<String>) -> Vec<String> {
    if hosts.len() < 2 {
        return hosts;
    }

    let asked = hosts.clone();
    let silent = rt::block_on_thread("health", async move || find_stragglers(wanted, &asked).await)
        .unwrap_or_default();
    hosts.retain(|host| !silent.contains(host));
    hosts
}

async fn find_stragglers(wanted: Listener, hosts: &[String]) -> Vec<String> {
    let mut pending =
        FuturesUnordered::from_iter(hosts.iter().map(async |host| (host, answers(wanted, host).await)));
    let mut silent = hosts.to_vec();
    let began = rt::now();
    let mut limit = None;
    while let Ok(Some((host, has_answered))) =
        rt::timeout(limit.unwrap_or(TIMEOUT).saturating_sub(rt::now() - began), pending.next()).await
    {
        silent.retain(|other| other != host);
        limit = limit.or(has_answered.then(|| straggler_limit(rt::now() - began)));
    }
    if limit.is_some() { silent } else { Vec::new() }
}

/// How long the other nodes may take, if one has answered after `first`. A slow network or a busy machine gives them longer.
pub(super) fn straggler_limit(first: Duration) -> Duration {
    first * 4 + Duration::from_millis(400)
}

/// Returns the hosts that were silent when a later one answered.
async fn find_silent(wanted: Listener, hosts: &[String]) -> Vec<String> {
    let mut pending = FuturesUnordered::new();
    let mut silent = Vec::new();
    let mut unasked = hosts.iter();
    loop {
        let next = unasked.next();
        if let Some(host) = next {
            silent.push(host.clone());
            pending.push(async move { (host, answers(wanted, host).await) });
        }

        match rt::timeout(if next.is_some() { HEAD_START } else { TIMEOUT }, pending.next()).await {
            Ok(Some((host, true))) => {
                return silent.into_iter().take_while(|earlier| earlier != host).collect();
            }
            Ok(Some((host, false))) => silent.retain(|other| other != host),
            Err(_) if next.is_some() => {}
            Ok(None) | Err(_) => return Vec::new(),
        }
    }
}

async fn answers(wanted: Listener, host: &str) -> bool {
    if wanted == Listener::Pb {
        return probe::over_pb(host).await.is_ok();
    }
    let Ok(client) = admin_client::without_password() else { return false };
    client.get(host, "/listeners").await.is_ok()
}
