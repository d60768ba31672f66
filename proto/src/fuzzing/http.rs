//! Fuzz target for the parsers of Riak's HTTP interface: paths, links and link-walking steps.

use crate::riak::http::{BucketPath, Form, Link, Resource, Step};

/// Parses the first line as a path, the second as a `Link` header, and each further line as a step.
///
/// # Panics
/// If a parser violates a property.
pub fn http(bytes: &[u8]) {
    let text = String::from_utf8_lossy(bytes);
    let mut lines = text.split('\n').map(str::to_owned);
    let (path, header) = (lines.next().unwrap_or_default(), lines.next().unwrap_or_default());
    match Resource::of(&path) {
        Some(Resource::Object(path, key)) => {
            let again = Resource::of(&path.of_key(&key));
            assert_eq!(
                again,
                Some(Resource::Object(path, key)),
                "a path that was read can be written and read again"
            );
        }
        Some(Resource::DataType(path, Some(key))) => {
            let again = Resource::of(&path.of_data_type(&key));
            assert_eq!(again, Some(Resource::DataType(path, Some(key))), "so can that of a data type");
        }
        _ => {}
    }
    if let Ok(links) = Link::read(&header) {
        for form in [Form::Old, Form::Plain] {
            let parent = BucketPath { form, kind: None, name: "bucket".into() };
            let again = Link::read(&Link::write(&links, &parent));
            assert_eq!(again.as_ref(), Ok(&links), "so can links");
        }
    }
    let steps: Vec<String> = lines.collect();
    if let Ok(read) = Step::read(&steps) {
        assert_eq!(read.len(), steps.len(), "no step is lost");
    }
}

pub(super) fn seeds() -> Vec<Vec<u8>> {
    let link =
        r#"</buckets/b/keys/k%2F1>; riaktag="t,\"1", </riak/c+d/l>;riaktag=u , </buckets/b>; rel="up""#;
    let paths = [
        "/types/t/buckets/b%20c/keys/k%2F1",
        "/buckets/b/keys/k/_,t,1/b,_,_",
        "/riak/b/k+1",
        "/types/maps/buckets/b/datatypes/k",
        "/buckets/b/index/age_int/1/99",
    ];
    let mut seeds = vec![Vec::new()];
    seeds.extend(paths.map(|path| format!("{path}\n{link}\n_,_,1\nb,t,0").into_bytes()));
    seeds
}
