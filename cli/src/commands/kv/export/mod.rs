//! `rondel kv export`: the objects of a bucket as JSON Lines, one line for each sibling, with all that is said about it.
//! Deletes are none. What holds a data type has no such line: the export fails, and says what copies it.
//!
//! Servers stream the objects in the order of their keys ([`BucketWalk`]). Of those that don't, the keys are listed
//! first, and then the objects are read one by one.

use super::{
    Connection, LISTING_MS, bucket_type, gave_up,
    get::distinct,
    keys::KeyWriter,
    kind_of,
    names::BucketArgs,
    walk::{BucketWalk, Walked},
};
use crate::{
    commands::progress::Progress,
    failure::{Advise, failure, failure_of},
    output::{Output, visible},
};
use anyhow::Context;
use bytes::Bytes;
use clap::Args;
use futures_util::{StreamExt, TryStreamExt, stream};
use indicatif::HumanCount;
use rondel_client::Client;
use rondel_import::Record;
use rondel_proto::riak::{
    QuorumArg,
    messages::{
        RpbCSBucketReq, RpbContent, RpbGetBucketReq, RpbGetBucketResp, RpbGetReq, RpbGetResp, RpbListKeysReq,
    },
};
use std::{
    convert::Infallible,
    fs::File,
    future::pending,
    io::{self, BufWriter, IsTerminal, Write},
    path::PathBuf,
};

/// How often one object is tried, over all servers.
const ATTEMPTS: u32 = 20;

/// Arguments of `rondel kv export`.
#[derive(Args, Debug)]
pub(crate) struct Options {
    #[command(flatten)]
    bucket: BucketArgs,
    /// The bucket type [default: default]
    #[arg(long = "type", value_name = "TYPE")]
    bucket_type: Option<String>,
    /// Write to a file [default: standard output]
    #[arg(long, value_name = "FILE")]
    output: Option<PathBuf>,
    /// Objects that are being read at once, of servers that can't stream them
    #[arg(long, default_value_t = 32, value_parser = clap::value_parser!(u16).range(1..=1024))]
    concurrency: u16,
    /// Replicas that must answer: a number, one, quorum, all
    #[arg(long)]
    r: Option<QuorumArg>,
    #[command(flatten)]
    connection: Connection,
}

/// Writes every object; one that can't be read ends the export with an error.
pub(super) async fn run(options: &Options, output: Output) -> anyhow::Result<()> {
    let bucket = options.bucket.name()?;
    refuse_data_types(options, &bucket).await?;
    let (out, is_shown): (Box<dyn Write>, _) = match &options.output {
        Some(path) => {
            let file = File::create(path).with_context(|| format!("cannot write {}", path.display()));
            (Box::new(file.advise(|| "choose another --output".into())?), false)
        }
        None => (Box::new(io::stdout()), io::stdout().is_terminal()),
    };
    let progress = Progress::new("objects", None, output.is_json() || is_shown);
    let mut lines = Lines {
        bucket: bucket.clone(),
        out: BufWriter::with_capacity(WRITE_BYTES, out),
        objects: 0,
        lines: 0,
        counters: 0,
        progress: &progress,
    };
    let request = RpbCSBucketReq {
        bucket: bucket.clone(),
        r#type: bucket_type(options.bucket_type.as_ref()),
        r: options.r.map(QuorumArg::to_wire),
        timeout: options.connection.timeout_ms(),
        // Counters are told of, too.
        only_keys: Some(false),
        ..RpbCSBucketReq::default()
    };
    let mut walk = BucketWalk::new(&options.connection, request)?;
    let walking = walk.run(|part| {
        part.iter().try_for_each(|found| {
            lines.counters += u64::from(found.object.content.is_empty());
            lines.put(&found.key, &found.object.content)
        })
    });
    let walked = tokio::select! {
        walked = walking => walked,
        never = count(options, &bucket, &progress) => match never {},
    };
    if let Walked::Refused = walked? {
        one_by_one(options, &walk, &mut lines).await?;
    }
    lines.out.flush()?;
    progress.finish();
    output.note(lines.told());
    match lines.counters {
        0 => Ok(()),
        counters => Err(failure(
            format!("the bucket also has {} counters, which are not in the export", HumanCount(counters)),
            COPIES_DATA_TYPES,
        )),
    }
}

const COPIES_DATA_TYPES: &str = "`rondel backup create` copies data types as well";

/// Nobody is to take an empty file for a copy of his sets.
async fn refuse_data_types(options: &Options, bucket: &Bytes) -> anyhow::Result<()> {
    let Some(kind) = bucket_type(options.bucket_type.as_ref()) else { return Ok(()) };
    let asked = RpbGetBucketReq { bucket: bucket.clone(), r#type: Some(kind) };
    // Whoever may not see them can still read the objects, if there are any.
    let Ok(found) = options.connection.client()?.call::<RpbGetBucketResp>(&asked).await else {
        return Ok(());
    };
    match found.props.datatype {
        None => Ok(()),
        Some(datatype) => Err(failure(
            format!("{} holds data types ({}), which can't be exported", visible(bucket), visible(&datatype)),
            COPIES_DATA_TYPES,
        )),
    }
}

/// Tells whoever looks on how many objects there are: to list their keys takes a fiftieth of the time.
async fn count(options: &Options, bucket: &Bytes, progress: &Progress) -> Infallible {
    let request = RpbListKeysReq {
        bucket: bucket.clone(),
        timeout: LISTING_MS,
        r#type: bucket_type(options.bucket_type.as_ref()),
    };
    if let Some(client) = options.connection.client().ok().filter(|_| progress.is_shown()) {
        let counted = client.converse(async |connection, _| {
            let (mut keys, mut listing) = (0, connection.list_keys(&request).await?);
            while let Some(names) = listing.next().await? {
                keys += names.len() as u64;
            }
            Ok(keys)
        });
        // Without it the export goes on as well.
        if let Ok(keys) = counted.await {
            progress.know(keys);
        }
    }
    pending().await
}

/// What is written at once.
const WRITE_BYTES: usize = 256 << 10;

/// The export as it is written.
struct Lines<'a> {
    bucket: Bytes,
    out: BufWriter<Box<dyn Write>>,
    objects: u64,
    lines: u64,
    counters: u64,
    progress: &'a Progress,
}

impl Lines<'_> {
    fn put(&mut self, key: &[u8], siblings: &[RpbContent]) -> io::Result<()> {
        let mut contents = distinct(siblings);
        contents.retain(|content| content.deleted != Some(true));
        for content in &contents {
            serde_json::to_writer(&mut self.out, &Record::of(&self.bucket, key, content)?)?;
            self.out.write_all(b"\n")?;
        }
        self.objects += u64::from(!contents.is_empty());
        self.lines += contents.len() as u64;
        self.progress.set(self.objects, self.objects);
        Ok(())
    }

    fn told(&self) -> String {
        let objects = HumanCount(self.objects);
        match self.lines - self.objects {
            0 => format!("exported {objects} objects"),
            more => format!(
                "exported {objects} objects in {} lines: {} are further siblings",
                HumanCount(self.lines),
                HumanCount(more)
            ),
        }
    }
}

/// Lists the keys, and reads the objects that the walk has not given.
async fn one_by_one(options: &Options, walk: &BucketWalk, lines: &mut Lines<'_>) -> anyhow::Result<()> {
    let client = options.connection.busy_client(ATTEMPTS, options.concurrency.into())?;
    let keys = keys(options, &lines.bucket, &client).await?;
    let left = keys.filter(|key| key.as_ref().map_or(true, |key| walk.is_left(key)));
    let bucket = lines.bucket.clone();
    let mut answers = stream::iter(left)
        .map(|key| async {
            let key = key.context("cannot read the keys from their temporary file")?;
            let answer = read(options, &bucket, &client, &key).await?;
            anyhow::Ok((key, answer))
        })
        .buffer_unordered(usize::from(options.concurrency));
    while let Some((key, answer)) = answers.try_next().await? {
        lines.put(&key, &answer.content)?;
    }
    Ok(())
}

async fn keys(
    options: &Options,
    bucket: &Bytes,
    client: &Client,
) -> anyhow::Result<impl Iterator<Item = io::Result<Bytes>> + use<>> {
    let request = RpbListKeysReq {
        bucket: bucket.clone(),
        timeout: LISTING_MS,
        r#type: bucket_type(options.bucket_type.as_ref()),
    };
    let mut keys = KeyWriter::new()?;
    let listed = client.converse(async |connection, _| {
        // A disk that is full is no fault of the server, and would be as full after the next attempt.
        if let Err(error) = keys.clear() {
            return Ok(Err(error));
        }
        let mut listing = connection.list_keys(&request).await?;
        while let Some(names) = listing.next().await? {
            if let Err(error) = names.iter().try_for_each(|name| keys.put(name)) {
                return Ok(Err(error));
            }
        }
        Ok(Ok(()))
    });
    let kept = listed.await.map_err(gave_up).context("cannot list the keys")?;
    kept.and_then(|()| keys.finish())
        .context("cannot keep the keys in a temporary file")
        .advise(|| "name a folder with more room in TMPDIR".into())
}

async fn read(options: &Options, bucket: &Bytes, client: &Client, key: &Bytes) -> anyhow::Result<RpbGetResp> {
    let request = RpbGetReq {
        bucket: bucket.clone(),
        key: key.clone(),
        r#type: bucket_type(options.bucket_type.as_ref()),
        r: options.r.map(QuorumArg::to_wire),
        timeout: options.connection.timeout_ms(),
        ..RpbGetReq::default()
    };
    client.call(&request).await.map_err(|gave_up| {
        let name = visible(&[bucket, &b"/"[..], key].concat());
        failure_of(
            kind_of(&gave_up.cause),
            format!("cannot read {name}: {}", gave_up.cause),
            "the export is not whole; run it again",
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{commands::kv::test_server::TestServer, output::Format, rt};
    use clap::Parser;
    use std::fs;

    #[derive(Parser)]
    struct CommandLine {
        #[command(flatten)]
        options: Options,
    }

    /// The lines of an export of bucket `b`.
    fn export(server: &TestServer) -> Vec<String> {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("out.jsonl");
        let words = ["export", "b", "--hosts", &server.address(), "--output", file.to_str().unwrap()];
        let options = CommandLine::parse_from(words).options;
        rt::single_threaded().unwrap().block_on(run(&options, Output::new(Format::Json))).unwrap();
        let mut lines: Vec<_> = fs::read_to_string(&file).unwrap().lines().map(str::to_owned).collect();
        lines.sort_unstable();
        lines
    }

    #[test]
    fn every_value_of_the_bucket_becomes_a_line_however_the_server_gives_it() {
        let server = TestServer::start_in_background();
        server.store("a", "zero", &["0"]);
        server.store("b", "one", &["1"]);
        server.store("b", "three", &["3"]);
        server.store("b", "two", &["2", "deux"]);
        server.store("other", "four", &["4"]);
        let all = [
            r#"{"bucket":"b","key":"one","value":"1"}"#,
            r#"{"bucket":"b","key":"three","value":"3"}"#,
            r#"{"bucket":"b","key":"two","value":"2"}"#,
            r#"{"bucket":"b","key":"two","value":"deux"}"#,
        ];
        assert_eq!(export(&server), all, "one by one");
        server.stream_objects(10);
        assert_eq!(export(&server), all, "in a stream");
        server.stream_objects(1);
        assert_eq!(export(&server), all, "in streams that break off");
    }
}
