//! Runs an operation on many objects, as fast as the nodes allow.

use super::{clock, spread::three_digits};
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use rondel_client::{Client, Error, Options};
use std::time::Duration;

/// Requests at once, and the connections to each node that they share.
const AT_ONCE: usize = 1024;
const CONNECTIONS: usize = 64;
/// How often a request is tried again that was refused.
const TRIES_MAX: u32 = 60;

/// A client for so many requests.
pub(super) fn client(hosts: &[String]) -> Client {
    Client::with_options(hosts, Options { connections: CONNECTIONS, ..Options::default() })
}

/// Does `work` with each number below `objects`, and says how long all took.
///
/// # Errors
/// Those of a request that was refused again and again.
pub(super) async fn each(
    done: &str,
    objects: u64,
    work: impl AsyncFn(u64) -> Result<(), Error>,
) -> anyhow::Result<()> {
    let begun = clock::now();
    let insist = async |number| {
        let mut tries = 0;
        loop {
            match work(number).await {
                // This many concurrent requests can overload the disks, so retry as a bulk client would.
                Err(_) if tries < TRIES_MAX => tries += 1,
                ended => return ended,
            }
            clock::sleep(Duration::from_secs(1)).await;
        }
    };
    let all = stream::iter(0..objects).map(insist).buffer_unordered(AT_ONCE);
    all.try_for_each(async |()| Ok(())).await?;
    println!("{objects} objects {done} in {} s", three_digits(begun.elapsed().as_secs_f64()));
    Ok(())
}
