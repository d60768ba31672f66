//! Finds out whether a job's empty result comes from a misspelt bucket or field.
//!
//! Neither is declared anywhere, so this runs the beginning of the job again, up to its first output.

use super::request_of;
use rondel_client::{Client, Connection, ConnectionError};
use serde_json::{Value, json};
use std::path::Path;

/// Returns a warning if the job has no inputs, or if its map phase finds a value in none of them.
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
    map.as_object_mut()?.insert("keep".into(), true.into());
    if has_output(connect(), job, json!([{ "map": map }])).await? {
        return None;
    }

    Some(match map["function"] == "map_field" {
        true => format!("no object has a value in the field {}; check its spelling", map["arg"]),
        false => {
            "the map function has returned no value other than null; check the names of its fields".into()
        }
    })
}

/// Whether the job has an output other than `null` with these phases; `None` if it fails. Dropping the client cancels the rest of the job.
async fn has_output(client: Client, job: &Value, phases: Value) -> Option<bool> {
    let mut probe = job.clone();
    probe["query"] = phases;
    let request = request_of(&probe);

    let attempt = async |connection: &mut Connection, _| {
        let mut frames = connection.map_reduce(&request).await?;
        while let Some(frame) = frames.next().await? {
            let Some(outputs) = frame.response.filter(|_| frame.phase.is_some()) else { continue };
            if serde_json::from_slice::<Vec<()>>(&outputs).is_err() {
                return Ok(true);
            }
        }
        Ok::<_, ConnectionError>(false)
    };
    client.converse(attempt).await.ok()
}
