//! What a setting refers to outside itself: the scripts of commit hooks, a search index, or its schema.

use super::{Holds, Row, Setting};
use rondel_buckets::{DEFAULT_TYPE, SERVICE};
use rondel_mapreduce::{SCRIPT_BUCKET, ScriptName};
use rondel_search::Definitions;
use serde_json::Value;

impl Setting {
    /// Returns the scripts that the commit hooks of a bucket or type run.
    #[must_use]
    pub fn scripts(&self) -> Vec<ScriptName> {
        let script = |hook: &Value| match hook.as_str().or(hook["name"].as_str()) {
            Some(name) => name.parse().ok(),
            None => format!("{}:{}", hook["mod"].as_str()?, hook["fun"].as_str()?).parse().ok(),
        };
        let hooks =
            ["precommit", "postcommit"].into_iter().flat_map(|name| match self.bucket_property(name) {
                Value::Array(hooks) => hooks,
                hook => vec![hook],
            });
        hooks.filter_map(|hook| script(&hook)).collect()
    }

    /// Returns the search definition among `sets` that this one names: the index of a bucket or type, or an index's schema.
    #[must_use]
    pub fn search_dependency<'a>(&self, sets: &'a [Self]) -> Option<&'a Self> {
        let name = match self.service.as_str() {
            Definitions::SERVICE => format!("schema/{}", self.json()?["schema"].as_str()?),
            _ => format!("index/{}", self.bucket_property("search_index").as_str()?),
        };
        sets.iter().find(|set| set.service == Definitions::SERVICE && set.name == name)
    }

    /// Returns a property that a bucket or type sets. It is null if unset, and for other settings.
    #[must_use]
    pub fn bucket_property(&self, name: &str) -> Value {
        self.json()
            .filter(|_| self.service == SERVICE)
            .map_or(Value::Null, |json| json["props"][name].clone())
    }

    fn json(&self) -> Option<Value> {
        serde_json::from_str(&self.properties).ok()
    }
}

impl Row {
    /// Returns the [key](ScriptName::key) of the script that the row holds, or `None` for other rows.
    #[must_use]
    pub fn script_key(&self) -> Option<&str> {
        let [kind, bucket, key] = self.names()?;
        let is_script =
            self.holds == Holds::Object && kind == DEFAULT_TYPE && bucket == SCRIPT_BUCKET.as_bytes();
        is_script.then(|| str::from_utf8(key).ok())?
    }
}
