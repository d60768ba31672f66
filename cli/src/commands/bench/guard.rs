//! Warns before a benchmark writes into a bucket that holds an application's data.

use super::{BUCKET_DEFAULT, BenchArgs, timeout, workload::is_bench_key};
use crate::output::{Output, message, visible};
use bytes::Bytes;
use rondel_client::{Connection, ConnectionError};
use rondel_proto::riak::messages::RpbListKeysReq;

/// The check ends after this many keys, so that it is quick in a large bucket.
const KEYS_MAX: usize = 10_000;

/// Warns if the load writes into a bucket that has keys that no benchmark wrote. The load leaves those keys unchanged.
///
/// The default bucket is not checked. A listing may be forbidden or need nodes that are down, so its failure is no error.
pub(super) async fn check_bucket(args: &BenchArgs, output: Output) {
    if args.force || args.bucket == BUCKET_DEFAULT || !args.writes() {
        return;
    }

    let bucket = visible(args.bucket.as_bytes());
    match foreign_key(args).await {
        Ok(None) => {}
        Ok(Some(key)) => output.warn(format!(
            "the bucket `{bucket}` holds other data, such as the key `{}`; the benchmark writes its own keys, from \
             key-000000000000, into it. --force skips this check",
            visible(&key)
        )),
        Err(error) => {
            output.note(format!("cannot check `{bucket}` for other data: {}", message(&error.into())));
        }
    }
}

async fn foreign_key(args: &BenchArgs) -> Result<Option<Bytes>, ConnectionError> {
    let mut connection = Connection::connect_as(&args.hosts[0], timeout(args), args.login.as_ref()).await?;
    let request = RpbListKeysReq {
        bucket: args.bucket.clone().into(),
        r#type: args.bucket_type.clone().map(Bytes::from),
        ..RpbListKeysReq::default()
    };
    let mut listing = connection.list_keys(&request).await?;
    let mut seen = 0;
    while seen < KEYS_MAX
        && let Some(keys) = listing.next().await?
    {
        seen += keys.len();
        if let Some(key) = keys.into_iter().find(|key| !is_bench_key(key)) {
            return Ok(Some(key));
        }
    }
    Ok(None)
}
