//! The writes that a post-commit hook returns. Each replaces what its key holds.

use crate::json;
use bytes::Bytes;
use rondel_core::env::Env;
use rondel_kv::{
    Bucket, Client, Content, Context, DeleteOptions, GetOptions, Preconditions, PutOptions, SCRIPT_PREFIX,
    VtagMatch,
};
use serde_json::Value;
use std::{fmt::Display, time::Duration};

pub(super) struct ReturnedWrite {
    pub(super) bucket: Bucket,
    pub(super) key: Bytes,
    /// `None` for a delete.
    content: Option<Content>,
}

impl ReturnedWrite {
    /// Parses the result of a post-commit hook.
    pub(super) fn parse_all(result: &Value) -> Result<Vec<Self>, String> {
        match result {
            Value::Null => Ok(Vec::new()),
            Value::Array(writes) if writes.len() <= WRITES_MAX => writes.iter().map(Self::parse).collect(),
            _ => Err(format!("it must return nothing, or a list of at most {WRITES_MAX} writes")),
        }
    }

    fn parse(write: &Value) -> Result<Self, String> {
        let invalid = |field: &str, why: String| format!("the `{field}` of a write: {why}");
        let bucket =
            json::bucket(&write["bucket"], write.get("bucket_type")).map_err(|why| invalid("bucket", why))?;
        let key = json::bytes(&write["key"]).map_err(|why| invalid("key", why))?;
        if write["delete"] == true {
            return Ok(Self { bucket, key, content: None });
        }

        let media_type = write["content-type"].as_str().unwrap_or("application/json");
        let value = json::bytes(&write["data"]).map_err(|why| invalid("data", why))?.into();
        let content = Content { value, content_type: Some(media_type.into()), ..Content::default() };
        Ok(Self { bucket, key, content: Some(content) })
    }

    pub(super) async fn perform(&self, client: &Client, env: &Env) -> Result<(), String> {
        let props = client.buckets().props(&self.bucket).map_err(failed)?;
        if props.postcommit.iter().any(|hook| hook.to_string().starts_with(SCRIPT_PREFIX)) {
            return Err("it writes to a bucket that has a post-commit script too, which could loop".into());
        }

        let Some(content) = &self.content else {
            return client
                .delete(&self.bucket, &self.key, DeleteOptions::default())
                .await
                .map(drop)
                .map_err(failed);
        };
        if props.is_consistent() {
            let always = Preconditions {
                if_none_match: Some(VtagMatch::OneOf(Vec::new())),
                ..Preconditions::default()
            };
            let put =
                client.put_if(&self.bucket, Some(&self.key), content.clone(), PutOptions::default(), always);
            return put.await.map(drop).map_err(failed);
        }

        // Hooks on other nodes may write the key concurrently. The last to finish sees the siblings, and replaces them.
        for attempt in 0..ATTEMPTS_MAX {
            let (context, siblings) = self.read_head(client).await?;
            if attempt > 0 && siblings <= 1 {
                break;
            }

            let options = PutOptions { context, ..PutOptions::default() };
            client.put(&self.bucket, Some(&self.key), content.clone(), options).await.map_err(failed)?;
            if !props.keeps_siblings() || self.read_head(client).await?.1 <= 1 {
                break;
            }
            env.sleep(Duration::from_millis(env.random_u64() % (BACKOFF_MS << attempt))).await;
        }
        Ok(())
    }

    /// Returns the key's causal context and its number of siblings.
    async fn read_head(&self, client: &Client) -> Result<(Context, usize), String> {
        let head = GetOptions { head: true, ..GetOptions::default() };
        let found = client.get(&self.bucket, &self.key, head).await.map_err(failed)?;
        Ok(found.map(|found| (found.context, found.siblings.len())).unwrap_or_default())
    }
}

fn failed(error: impl Display) -> String {
    format!("one of its writes has failed: {error}")
}

/// The most writes that a post-commit hook may return.
const WRITES_MAX: usize = 16;
/// The most puts for one write. Siblings that outlast them come from writers that are still active.
const ATTEMPTS_MAX: u32 = 6;
/// The longest pause after the first put that meets a concurrent one. It doubles with each attempt.
const BACKOFF_MS: u64 = 20;
