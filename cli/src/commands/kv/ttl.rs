//! `rondel kv ttl`: shows or changes an object's time to live. Its value and other metadata are preserved.

use super::{
    Address, Connection, gave_up,
    names::{JsonNames, ObjectNames},
    put::without_stamps,
    token_of,
    touch::{TouchOutcome, touch},
};
use crate::{
    commands::times::seconds,
    failure::{Kind, failure_of},
    output::{Output, Report},
    rt,
};
use clap::Args;
use indicatif::HumanDuration;
use rondel_client::{Client, ConnectionError};
use rondel_proto::riak::{
    ErrorCode,
    messages::{RpbContent, RpbGetReq, RpbGetResp, RpbPutReq},
};
use serde::Serialize;
use std::{
    io::{self, Write},
    time::Duration,
};

/// Attempts of the conditional write, which fails after a concurrent write.
const ATTEMPTS: usize = 5;

/// Which object, and how long it is to live.
#[derive(Args, Debug)]
pub(crate) struct Options {
    #[command(flatten)]
    address: Address,
    /// The new time to live, from now: seconds, or a duration such as 90s, 12h or 30d; `none` leaves only the bucket's
    /// TTL. Without it, print the remaining time
    #[arg(value_name = "TIME", value_parser = life)]
    life: Option<Life>,
    #[command(flatten)]
    connection: Connection,
}

/// A requested time to live.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Life {
    /// `None` uses the bucket's TTL.
    seconds: Option<u64>,
}

fn life(text: &str) -> Result<Life, String> {
    if ["none", "off", "never"].iter().any(|word| text.eq_ignore_ascii_case(word)) {
        return Ok(Life { seconds: None });
    }
    Ok(Life {
        seconds: Some(seconds(text).map_err(|why| format!("{why}; `none` removes the time to live"))?),
    })
}

/// Changes the TTL if requested, and prints the remaining time.
pub(super) async fn run(options: &Options, output: Output) -> anyhow::Result<()> {
    let (client, names) = (options.connection.client()?, options.address.object.names()?);
    if let Some(life) = options.life {
        options.change(&client, &names, life, output).await?;
    }
    let (content, _) = options.read(&client, &names, true).await?;
    let left_s = content.expires_at_ms.map(|at_ms| at_ms.saturating_sub(rt::unix_ms()).div_ceil(1000));
    Ok(output.report(&TtlReport {
        names: names.told(),
        ttl_s: left_s,
        expires_at_ms: content.expires_at_ms,
        shown: names.shown(),
    })?)
}

impl Options {
    /// Returns the object's only value and its causal context.
    async fn read(
        &self,
        client: &Client,
        names: &ObjectNames,
        head: bool,
    ) -> anyhow::Result<(RpbContent, RpbGetResp)> {
        let request = RpbGetReq {
            bucket: names.bucket.clone(),
            key: names.key.clone(),
            r#type: self.address.bucket_type(),
            head: Some(head),
            timeout: self.connection.timeout_ms(),
            ..RpbGetReq::default()
        };
        let answer: RpbGetResp = client.call(&request).await.map_err(gave_up)?;
        match &answer.content[..] {
            [only] => Ok((only.clone(), answer)),
            [] => Err(self.address.not_found(&self.connection, names).await),
            several => Err(failure_of(
                Kind::SeveralValues,
                format!("{} has {} siblings, each with its own TTL", names.shown(), several.len()),
                format!("`rondel kv set {} VALUE --ttl TIME` replaces them", self.address.words(names)),
            )),
        }
    }

    async fn change(
        &self,
        client: &Client,
        names: &ObjectNames,
        life: Life,
        output: Output,
    ) -> anyhow::Result<()> {
        // As in the clients, only a write removes an expiry.
        let Some(ttl_s) = life.seconds else { return self.rewrite(client, names, life).await };

        let (head, RpbGetResp { vclock, .. }) = self.read(client, names, true).await?;
        if token_of(vclock.as_ref()).is_some() {
            return self.rewrite(client, names, life).await;
        }

        let bucket_type = self.address.bucket_type.as_deref().unwrap_or("default");
        match touch(&self.connection, bucket_type, names, head.vtag(), ttl_s).await? {
            TouchOutcome::Renewed => Ok(()),
            TouchOutcome::NotFound => Err(self.address.not_found(&self.connection, names).await),
            TouchOutcome::Unsupported => {
                self.rewrite(client, names, life).await?;
                output.warn("no HTTP listener took a touch, so the value was written again, which can undo a concurrent delete");
                Ok(())
            }
        }
    }

    /// Rewrites the value with a new TTL, on condition that it has not been modified. A consistent bucket checks that atomically.
    async fn rewrite(&self, client: &Client, names: &ObjectNames, life: Life) -> anyhow::Result<()> {
        for attempt in 1.. {
            let (content, RpbGetResp { vclock, .. }) = self.read(client, names, false).await?;
            let request = RpbPutReq {
                bucket: names.bucket.clone(),
                key: Some(names.key.clone()),
                r#type: self.address.bucket_type(),
                vclock,
                content: without_stamps(&content),
                if_not_modified: Some(true),
                timeout: self.connection.timeout_ms(),
                ttl_s: life.seconds,
                request_id: Some(client.new_request_id()),
                ..RpbPutReq::default()
            };
            match client.converse(async |connection, _| connection.put(&request).await).await {
                Ok(_) => return Ok(()),
                Err(error) if attempt < ATTEMPTS && is_modified(&error.cause) => {}
                Err(error) => return Err(gave_up(error)),
            }
        }
        Ok(())
    }
}

fn is_modified(error: &ConnectionError) -> bool {
    matches!(error.code(), Some(ErrorCode::Conflict | ErrorCode::PreconditionFailed))
}

#[derive(Serialize)]
struct TtlReport {
    #[serde(flatten)]
    names: JsonNames,
    /// Remaining seconds, or `None` if the object does not expire.
    ttl_s: Option<u64>,
    /// Milliseconds since 1970.
    expires_at_ms: Option<u64>,
    #[serde(skip)]
    shown: String,
}

impl Report for TtlReport {
    fn text(&self, out: &mut dyn Write) -> io::Result<()> {
        match (self.ttl_s, self.expires_at_ms) {
            (Some(left_s), Some(at_ms)) => {
                let left = HumanDuration(Duration::from_secs(left_s));
                let at = rondel_backup::name_at(at_ms);
                let (day, hour) = at.split_once('T').unwrap_or((&at, ""));
                writeln!(out, "{} expires in {left}, on {day} at {}", self.shown, hour.replace('-', ":"))
            }
            _ => writeln!(out, "{} has no TTL", self.shown),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_life_is_a_time_or_none() {
        assert_eq!(life("2h"), Ok(Life { seconds: Some(7_200) }));
        assert_eq!(life("none"), Ok(Life { seconds: None }));
        assert!(life("soon").is_err());
    }
}
