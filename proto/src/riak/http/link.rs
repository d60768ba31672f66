//! Riak's object links: the `Link` header (RFC 8288, as far as Riak uses it) and link-walking steps.

use super::{BucketPath, Form, Resource, decoded, encoded};
use bytes::Bytes;

/// A link to an object of the default bucket type.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Link {
    /// The bucket.
    pub bucket: Bytes,
    /// The key.
    pub key: Bytes,
    /// The link's `riaktag`, which names the relation.
    pub tag: Bytes,
}

/// A `Link` header that can't be read.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error(
    "Invalid Link header. Links must be of the form\n</buckets/BUCKET/keys/KEY>; riaktag=\"TAG\"\nor \
     </riak/BUCKET/KEY>; riaktag=\"TAG\""
)]
pub struct BadLink;

impl Link {
    /// Parses a `Link` header. Skips the link to the parent bucket, which every response includes.
    ///
    /// # Errors
    /// The header contains something other than a link to an object.
    pub fn read(header: &str) -> Result<Vec<Self>, BadLink> {
        let mut links = Vec::new();
        let mut rest = header;
        loop {
            rest = rest.trim_start_matches([' ', '\t', ',']);
            if rest.is_empty() {
                return Ok(links);
            }
            let (target, after) =
                rest.strip_prefix('<').and_then(|rest| rest.split_once('>')).ok_or(BadLink)?;
            let (params, after) = params(after)?;
            rest = after;
            let param = |name: &str| {
                let mut params = params.iter();
                params.find(|(given, _)| given.eq_ignore_ascii_case(name)).map(|(_, value)| &**value)
            };
            match (Resource::of(target), param("riaktag")) {
                (Some(Resource::Object(BucketPath { kind: None, name: bucket, .. }, key)), Some(tag)) => {
                    links.push(Self { bucket, key, tag: decoded(tag) });
                }
                _ if param("rel") == Some("up") => {}
                _ => return Err(BadLink),
            }
        }
    }

    /// Formats a header with these links and the link to the parent bucket, in the request's path style.
    #[must_use]
    pub fn write(links: &[Self], parent: &BucketPath) -> String {
        Self::write_each(links, parent).collect::<Vec<_>>().join(", ")
    }

    /// Formats the links one by one, so that callers can split them over several headers. Within a header, join them
    /// with commas.
    pub fn write_each<'a>(links: &'a [Self], parent: &'a BucketPath) -> impl Iterator<Item = String> + 'a {
        let (form, folder) =
            if parent.form == Form::Old { (Form::Old, "riak") } else { (Form::Plain, "buckets") };
        let link = move |Self { bucket, key, tag }: &Self| {
            let path = BucketPath { form, kind: None, name: bucket.clone() }.of_key(key);
            format!("<{path}>; riaktag=\"{}\"", encoded(tag))
        };
        let up = format!("</{folder}/{}>; rel=\"up\"", encoded(&parent.name));
        links.iter().map(link).chain([up])
    }
}

/// A parameter of a link: its name and its value.
type Param<'a> = (&'a str, String);

/// The parameters of a link, and what follows them.
fn params(text: &str) -> Result<(Vec<Param<'_>>, &str), BadLink> {
    let mut params = Vec::new();
    let mut rest = text.trim_start_matches([' ', '\t']);
    while let Some(after) = rest.strip_prefix(';') {
        let after = after.trim_start_matches([' ', '\t']);
        let end = after.find(['=', ';', ',']).unwrap_or(after.len());
        let (name, after) = (after[..end].trim_end(), &after[end..]);
        let (value, after) = match after.strip_prefix('=') {
            Some(value) => self::value(value.trim_start_matches([' ', '\t']))?,
            None => (String::new(), after),
        };
        params.push((name, value));
        rest = after.trim_start_matches([' ', '\t']);
    }
    if rest.is_empty() || rest.starts_with(',') { Ok((params, rest)) } else { Err(BadLink) }
}

/// A value, quoted or not, and what follows it.
fn value(text: &str) -> Result<(String, &str), BadLink> {
    let Some(quoted) = text.strip_prefix('"') else {
        let end = text.find([';', ',']).unwrap_or(text.len());
        return Ok((text[..end].trim_end().to_owned(), &text[end..]));
    };
    let mut value = String::new();
    let mut letters = quoted.char_indices();
    while let Some((place, letter)) = letters.next() {
        match letter {
            '"' => return Ok((value, &quoted[place + 1..])),
            '\\' => value.push(letters.next().ok_or(BadLink)?.1),
            letter => value.push(letter),
        }
    }
    Err(BadLink)
}

/// One step of a walk along links: `BUCKET,TAG,KEEP`, each of which may be `_`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Step {
    /// Only links into this bucket.
    pub bucket: Option<Bytes>,
    /// Only links with this tag.
    pub tag: Option<Bytes>,
    /// Whether the response includes this step's objects. By default only those of the last step are included.
    pub keep: bool,
}

/// A step that can't be read.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error(
    "Invalid link walk query submitted. Valid link walk query format is: \
     /riak/some_bucket/some_key/<bucket>,<riaktag>,0|1/..."
)]
pub struct BadStep;

impl Step {
    /// Parses the steps of a link-walking path.
    ///
    /// # Errors
    /// A step does not have three parts.
    pub fn read(steps: &[String]) -> Result<Vec<Self>, BadStep> {
        let name = |text: &str| (!matches!(text, "" | "_")).then(|| decoded(text));
        let step = |(place, text): (usize, &String)| {
            let parts: Vec<&str> = text.split(',').collect();
            let [bucket, tag, keep] = parts[..] else { return Err(BadStep) };
            let is_last = place + 1 == steps.len();
            // A single step is always kept, or the response would be empty.
            let keep = keep == "1" || (is_last && (keep != "0" || steps.len() == 1));
            Ok(Self { bucket: name(bucket), tag: name(tag), keep })
        };
        steps.iter().enumerate().map(step).collect()
    }

    /// Whether it follows a link.
    #[must_use]
    pub fn follows(&self, link: &Link) -> bool {
        self.bucket.as_ref().is_none_or(|bucket| *bucket == link.bucket)
            && self.tag.as_ref().is_none_or(|tag| *tag == link.tag)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn link(bucket: &'static str, key: &'static str, tag: &'static str) -> Link {
        Link { bucket: bucket.into(), key: key.into(), tag: tag.into() }
    }

    fn parent(form: Form) -> BucketPath {
        BucketPath { form, kind: None, name: "b".into() }
    }

    #[test]
    fn links_are_read_in_both_forms_and_the_parent_is_passed_over() {
        let header =
            r#"</riak/b/k%2F1>; riaktag="a,b", </buckets/c+d/keys/l>;riaktag=t , </riak/b>; rel="up""#;
        assert_eq!(Link::read(header), Ok(vec![link("b", "k/1", "a,b"), link("c d", "l", "t")]));
        assert_eq!(Link::read(""), Ok(vec![]));
    }

    #[test]
    fn what_is_no_link_to_an_object_is_refused() {
        for header in [
            "x",
            "<",
            "</riak/b/k>",
            r#"</riak/b/k>; rel="next""#,
            r#"</riak/b>; riaktag="t""#,
            r#"</riak/b/k>; riaktag="t"#,
            r#"</riak/b/k>; riaktag="t\"#,
            r#"</riak/b/k>; riaktag="t" x"#,
            r#"</types/t/buckets/b/keys/k>; riaktag="t""#,
        ] {
            assert_eq!(Link::read(header), Err(BadLink), "{header}");
        }
    }

    #[test]
    fn links_are_written_as_riak_does() {
        let links = [link("b", "k", "t 1")];
        assert_eq!(
            Link::write(&links, &parent(Form::Old)),
            r#"</riak/b/k>; riaktag="t%201", </riak/b>; rel="up""#
        );
        assert_eq!(
            Link::write(&links, &parent(Form::Plain)),
            r#"</buckets/b/keys/k>; riaktag="t%201", </buckets/b>; rel="up""#
        );
    }

    #[test]
    fn the_last_step_of_a_walk_is_kept_unless_it_says_otherwise() {
        let read = |steps: &[&str]| {
            let steps: Vec<String> = steps.iter().map(|&step| step.to_owned()).collect();
            Step::read(&steps).map(|steps| steps.iter().map(|step| step.keep).collect::<Vec<_>>())
        };
        assert_eq!(read(&["_,_,_", "b,t,_"]), Ok(vec![false, true]));
        assert_eq!(read(&["_,_,1", "_,_,0"]), Ok(vec![true, false]));
        assert_eq!(read(&["_,_,0"]), Ok(vec![true]));
        assert_eq!(read(&["_,_"]), Err(BadStep));
        let steps = Step::read(&["b,_,_".into()]).unwrap();
        assert!(steps[0].follows(&link("b", "k", "t")) && !steps[0].follows(&link("c", "k", "t")));
    }

    proptest! {
        #[test]
        fn any_names_come_back(
            names in prop::collection::vec(prop::collection::vec(any::<u8>(), 1..8), 3),
            old: bool,
        ) {
            let [bucket, key, tag] = [0, 1, 2].map(|place: usize| Bytes::from(names[place].clone()));
            let links = vec![Link { bucket, key, tag }];
            let parent = parent(if old { Form::Old } else { Form::Plain });
            prop_assert_eq!(Link::read(&Link::write(&links, &parent)), Ok(links));
        }
    }
}
