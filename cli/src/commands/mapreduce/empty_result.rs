//! Finds out whether a job's empty result comes from a misspelt bucket or field.
//!
//! Neither is declared anywhere, so this runs the beginning of the job again, up to its first output.

use super::request_of;
use rondel_client::{Client, Connection, ConnectionError};
use serde_json::{Value, json};
use std::path::Path;

/// Returns a warning if the job has no inputs, or if none of them has its field.
pub(super) async fn cause(job: &Value, connect: impl Fn() -> Client) -> Option<String> {
    if !has_output(connect(), job, json!([])).await? {
        return Some(match job["inputs"].as_str().or(job["inputs"][1].as_str()) {
            Some(bucket) if Path::new(bucket).is_file() => {
                format!("there is no bucket `{bucket}`; to run the job in that file, give it with --job")
            }
            Some(bucket) => {
                format!("the bucket `{bucket}` does not exist or is empty; check its name and its type")
            }
            None => "the job's inputs match no key".into(),
        });
    }

    let mut map = job["query"][0]["map"].clone();
    if map["function"] != "map_field" {
        return None;
    }
    map["keep"] = true.into();
    let has_field = has_output(connect(), job, json!([{ "map": map }])).await?;
    (!has_field).then(|| format!("no object has the field {}; check its spelling", map["arg"]))
}

/// Whether the job has an output with these phases; `None` if it fails. Dropping the client cancels the rest of the job.
async fn has_output(client: Client, job: &Value, phases: Value) -> Option<bool> {
    let mut probe = job.clone();
    probe["query"] = phases;
    let request = request_of(&probe);

    let attempt = async |connection: &mut Connection, _| {
        let mut frames = connection.map_reduce(&request).await?;
        while let Some(frame) = frames.next().await? {
            if frame.phase.is_some() {
                return Ok(true);
            }
        }
        Ok::<_, ConnectionError>(false)
    };
    client.converse(attempt).await.ok()
}
