//! URL routing: maps a path to a Riak resource. Reference: riak_kv_web.erl.

use super::{decoded, encoded};
use bytes::Bytes;

/// Riak's three path styles. Locations and links in a response use the style of the request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Form {
    /// `/riak/B/K`, the legacy style.
    Old,
    /// `/buckets/B/keys/K`.
    Plain,
    /// `/types/T/buckets/B/keys/K`.
    Typed,
}

/// A bucket as a path names it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BucketPath {
    /// The path style.
    pub form: Form,
    /// Its type; none for the default type.
    pub kind: Option<Bytes>,
    /// Its name.
    pub name: Bytes,
}

impl BucketPath {
    /// Returns the path of an object in this bucket.
    #[must_use]
    pub fn of_key(&self, key: &[u8]) -> String {
        let (name, key) = (encoded(&self.name), encoded(key));
        match (self.form, &self.kind) {
            (Form::Old, _) => format!("/riak/{name}/{key}"),
            (_, None) => format!("/buckets/{name}/keys/{key}"),
            (_, Some(kind)) => format!("/types/{}/buckets/{name}/keys/{key}", encoded(kind)),
        }
    }

    /// Returns the path of a CRDT in this bucket.
    #[must_use]
    pub fn of_data_type(&self, key: &[u8]) -> String {
        let kind = encoded(self.kind.as_deref().unwrap_or(b"default"));
        format!("/types/{kind}/buckets/{}/datatypes/{}", encoded(&self.name), encoded(key))
    }
}

/// A resource of Riak's HTTP interface.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Resource {
    /// `/`: the list of resources.
    Root,
    /// `/ping`.
    Ping,
    /// `/stats`.
    Stats,
    /// `/mapred`.
    MapReduce,
    /// `/buckets`, `/types/T/buckets`, `/riak`: the buckets of a type.
    Buckets(Option<Bytes>),
    /// `/types/T/props`.
    TypeProps(Bytes),
    /// `/riak/B`: properties, keys or both, as the query says.
    Bucket(BucketPath),
    /// `…/buckets/B/props`.
    Props(BucketPath),
    /// `…/buckets/B/keys`.
    Keys(BucketPath),
    /// `…/buckets/B/keys/K`, `/riak/B/K`.
    Object(BucketPath, Bytes),
    /// `…/buckets/B/keys/K/preflist`: a key's preference list.
    Preflist(BucketPath, Bytes),
    /// `…/buckets/B/keys/K/b,t,keep/…`: the objects that links lead to, step by step. See [`Step`](super::Step).
    Walk(BucketPath, Bytes, Vec<String>),
    /// `…/buckets/B/index/FIELD/VALUE` or `…/FROM/TO`: what follows `index`, decoded.
    Index(BucketPath, Vec<Bytes>),
    /// `/types/T/buckets/B/datatypes[/K]`.
    DataType(BucketPath, Option<Bytes>),
    /// `/buckets/B/counters/K`: the counters of Riak 1.4.
    Counter(BucketPath, Bytes),
}

impl Resource {
    /// Parses a path without its query string. Like Riak, it skips empty segments.
    #[must_use]
    pub fn of(path: &str) -> Option<Self> {
        let pieces: Vec<&str> = path.split('/').filter(|piece| !piece.is_empty()).collect();
        let old = |name: &str| BucketPath { form: Form::Old, kind: None, name: decoded(name) };
        Some(match pieces[..] {
            [] => Self::Root,
            ["ping"] => Self::Ping,
            ["stats"] => Self::Stats,
            ["mapred"] => Self::MapReduce,
            ["riak"] => Self::Buckets(None),
            ["riak", name] => Self::Bucket(old(name)),
            ["riak", name, key] => Self::Object(old(name), decoded(key)),
            ["riak", name, key, ref steps @ ..] => Self::Walk(old(name), decoded(key), texts(steps)),
            ["types", kind, "props"] => Self::TypeProps(decoded(kind)),
            ["types", kind, "buckets", ref rest @ ..] => Self::in_buckets(Some(decoded(kind)), rest)?,
            ["buckets", ref rest @ ..] => Self::in_buckets(None, rest)?,
            _ => return None,
        })
    }

    fn in_buckets(kind: Option<Bytes>, rest: &[&str]) -> Option<Self> {
        let Some((name, rest)) = rest.split_first() else { return Some(Self::Buckets(kind)) };
        let form = if kind.is_some() { Form::Typed } else { Form::Plain };
        let is_typed = kind.is_some();
        let bucket = BucketPath { form, kind, name: decoded(name) };
        Some(match *rest {
            ["props"] => Self::Props(bucket),
            ["keys"] => Self::Keys(bucket),
            ["keys", key] => Self::Object(bucket, decoded(key)),
            ["keys", key, "preflist"] => Self::Preflist(bucket, decoded(key)),
            ["keys", key, ref steps @ ..] => Self::Walk(bucket, decoded(key), texts(steps)),
            ["index", ref query @ ..] => {
                Self::Index(bucket, query.iter().map(|piece| decoded(piece)).collect())
            }
            ["datatypes"] if is_typed => Self::DataType(bucket, None),
            ["datatypes", key] if is_typed => Self::DataType(bucket, Some(decoded(key))),
            ["counters", key] if !is_typed => Self::Counter(bucket, decoded(key)),
            _ => return None,
        })
    }
}

fn texts(pieces: &[&str]) -> Vec<String> {
    pieces.iter().map(|&piece| piece.to_owned()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn bucket(form: Form, kind: Option<&'static str>, name: &'static str) -> BucketPath {
        BucketPath { form, kind: kind.map(Bytes::from), name: name.into() }
    }

    #[test]
    fn an_object_has_three_paths() {
        for (path, bucket) in [
            ("/riak/b/k%2F1", bucket(Form::Old, None, "b")),
            ("/buckets/b/keys/k%2F1", bucket(Form::Plain, None, "b")),
            ("/types/t/buckets/b/keys/k%2F1", bucket(Form::Typed, Some("t"), "b")),
        ] {
            assert_eq!(bucket.of_key(b"k/1"), path);
            assert_eq!(Resource::of(path), Some(Resource::Object(bucket, "k/1".into())));
        }
    }

    #[test]
    fn each_resource_has_its_path() {
        let plain = || bucket(Form::Plain, None, "b");
        let typed = || bucket(Form::Typed, Some("t"), "b");
        for (path, resource) in [
            ("/", Resource::Root),
            ("//ping/", Resource::Ping),
            ("/riak", Resource::Buckets(None)),
            ("/types/t/buckets", Resource::Buckets(Some("t".into()))),
            ("/types/t/props", Resource::TypeProps("t".into())),
            ("/riak/b", Resource::Bucket(bucket(Form::Old, None, "b"))),
            ("/buckets/b/keys/", Resource::Keys(plain())),
            ("/buckets/b/keys/k/preflist", Resource::Preflist(plain(), "k".into())),
            ("/buckets/b/keys/k/_,t,1", Resource::Walk(plain(), "k".into(), vec!["_,t,1".into()])),
            ("/buckets/b/index/a_bin/x+y", Resource::Index(plain(), vec!["a_bin".into(), "x y".into()])),
            ("/types/t/buckets/b/datatypes", Resource::DataType(typed(), None)),
            ("/buckets/b/counters/k", Resource::Counter(plain(), "k".into())),
        ] {
            assert_eq!(Resource::of(path), Some(resource), "{path}");
        }
        for path in ["/nothing", "/buckets/b", "/types/t", "/buckets/b/datatypes/k", "/ping/pong"] {
            assert_eq!(Resource::of(path), None, "{path}");
        }
    }
}
