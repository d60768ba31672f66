//! Tests of what an operation receives: the canonical form as `s3s` parses it.

use super::{schema::*, *};
use fastrand::Rng;
use s3s::{dto, xml};

fn read<T: for<'a> xml::Deserialize<'a>>(document: impl AsRef<[u8]>, root: &Element) -> Option<T> {
    let canonical = canonicalize(document.as_ref(), root).ok()?;
    T::deserialize(&mut xml::Deserializer::new(canonical.as_bytes())).ok()
}

fn deletion(key: &str) -> String {
    format!("<Delete><Object><Key>{key}</Key></Object></Delete>")
}

fn deleted_keys(document: impl AsRef<[u8]>) -> Option<Vec<String>> {
    Some(read::<dto::Delete>(document, &DELETE)?.objects.into_iter().map(|object| object.key).collect())
}

fn rule(content: &str) -> Option<dto::LifecycleRule> {
    let rule = format!("<Rule><Status>Enabled</Status>{content}</Rule>");
    let document = format!("<LifecycleConfiguration>{rule}</LifecycleConfiguration>");
    read::<dto::BucketLifecycleConfiguration>(document, &LIFECYCLE)?.rules.pop()
}

/// Returns a random key, and one of its spellings in XML.
fn random_key(rng: &mut Rng) -> (String, String) {
    let pieces =
        ["a", " ", "\n", "\t", "\r", "&", "<", ">", "]", "\"", "&amp;", "é", "\u{85}", "\u{feff}", "😀"];
    let mut key = String::new();
    let mut spelled = String::new();
    for _ in 0..rng.usize(..8) {
        let piece = rng.choice(pieces).unwrap();
        key += piece;
        match rng.u8(..4) {
            0 if piece != "\r" => spelled += &quick_xml::escape::escape(piece),
            1 if piece != "\r" => spelled += &format!("<![CDATA[{piece}]]>"),
            2 => spelled.extend(piece.chars().map(|it| format!("&#x{:X};", u32::from(it)))),
            _ => spelled.extend(piece.chars().map(|it| format!("&#{};", u32::from(it)))),
        }
        spelled += rng.choice(["", "", "", "<!-- </Key> -->", "<?note a?>", "<![CDATA[]]>"]).unwrap();
    }
    (key, spelled)
}

#[test]
fn every_spelling_of_a_key_names_that_key() {
    for seed in 0..2_000 {
        let (key, spelled) = random_key(&mut Rng::with_seed(seed));
        assert_eq!(deleted_keys(deletion(&spelled)), Some(vec![key]), "seed {seed}: {spelled}");
    }
    assert_eq!(deleted_keys(deletion("\u{1}&#2;")).unwrap(), ["\u{1}\u{2}"]);
}

#[test]
fn mutated_document_is_refused_or_read_as_an_independent_parser_reads_it() {
    let insertions =
        ["<", ">", "&", ";", "/", "x", " ", "\r", "<!--", "-->", "<![CDATA[", "<Key>", "</Key>", "<a/>"];
    let mut compared = 0;
    for seed in 0..10_000 {
        let mut rng = Rng::with_seed(seed);
        let mut document = deletion(&random_key(&mut rng).1).into_bytes();
        for _ in 0..rng.usize(1..3) {
            let start = rng.usize(..document.len());
            let end = document.len().min(start + rng.usize(..3));
            document.splice(start..end, rng.choice(insertions).unwrap().bytes());
        }
        let Some(keys) = deleted_keys(&document) else { continue };

        let text = str::from_utf8(&document).unwrap();
        let tree =
            match roxmltree::Document::parse(text) {
                Ok(tree) => tree,
                // Control characters, a literal `]]>` and the target of a processing instruction are not checked.
                Err(roxmltree::Error::InvalidCharacterData(_)) => continue,
                Err(
                    roxmltree::Error::InvalidName(_) | roxmltree::Error::InvalidChar2("a whitespace", ..),
                ) if text.contains("<?") => continue,
                Err(roxmltree::Error::MalformedEntityReference(_))
                    if keys.concat().contains(char::is_control) =>
                {
                    continue;
                }
                Err(error) => panic!("seed {seed}: {text:?} was accepted: {error}"),
            };
        let expected: Vec<String> = tree
            .descendants()
            .filter(|node| node.has_tag_name("Key"))
            .map(|key| key.children().filter(|node| node.is_text()).filter_map(|node| node.text()).collect())
            .collect();
        assert_eq!(keys, expected, "seed {seed}: {text:?}");
        compared += 1;
    }
    assert!(compared > 500, "{compared}");
}

#[test]
fn numbers_are_read_whole_or_refused() {
    let days = |text: &str| rule(&format!("<Expiration><Days>{text}</Days></Expiration>"))?.expiration?.days;
    for text in ["3650", "\n 3650 ", "+03650", "3<!-- -->6<![CDATA[5]]>&#48;"] {
        assert_eq!(days(text), Some(3_650), "{text}");
    }
    for text in ["3,650", "3 650", "1e3", "1.5", "5GB", "0x10", "", "-", "4294967297"] {
        assert_eq!(days(text), None, "{text}");
    }
}

#[test]
fn filter_that_is_not_understood_does_not_become_empty() {
    let filter = |content: &str| rule(&format!("<Filter>{content}</Filter>"))?.filter;
    assert_eq!(filter("<Prefix><![CDATA[tmp/]]></Prefix>").unwrap().prefix.unwrap(), "tmp/");
    for content in [
        "tmp/",
        "<![CDATA[<Prefix>tmp/</Prefix>]]>",
        "<Prefix value='tmp/'/>",
        "<Prefix xmlns='urn:other'/>",
        "<Prefix><Value>tmp/</Value></Prefix>",
        "<Prefix>tmp/</Prefix><Prefix/>",
        "<Suffix>.tmp</Suffix>",
    ] {
        assert!(filter(content).is_none(), "{content}");
    }
}

#[test]
fn only_one_complete_document_in_a_known_encoding_is_read() {
    let plain = deletion("a");
    let latin = "<?xml version='1.0' encoding='ISO-8859-1'?>";
    for prolog in ["\u{feff}<?xml version=\"1.0\" encoding=\"UTF-8\"?>\r\n", "<!-- note -->", latin] {
        assert_eq!(deleted_keys(format!("{prolog}{plain}\r\n")).unwrap(), ["a"], "{prolog}");
    }

    for document in [
        format!("{latin}{}", deletion("é")),
        format!("<?xml version='1.0' encoding='UTF-7'?>{plain}"),
        format!("<?xml version='1.1'?>{plain}"),
        format!("<!DOCTYPE Delete>{plain}"),
        format!("{plain}text"),
        plain.repeat(2),
        plain.replace("</Delete>", "<DryRun>true</DryRun></Delete>"),
        deletion("a\r"),
        deletion("&nbsp;"),
        deletion("&#xD83D;&#xDE00;"),
    ] {
        assert_eq!(deleted_keys(&document), None, "{document}");
    }
    assert!((0..plain.len()).all(|length| deleted_keys(&plain[..length]).is_none()));
}

#[test]
fn grantee_keeps_its_type() {
    let grantee = "<Grantee xmlns:xsi='http://www.w3.org/2001/XMLSchema-instance' xsi:type='Group'/>";
    let list = format!("<AccessControlList><Grant>{grantee}</Grant></AccessControlList>");
    let document = format!("<AccessControlPolicy xmlns='{NAMESPACE}'>{list}</AccessControlPolicy>");

    let grant = read::<dto::AccessControlPolicy>(document, &ACL).unwrap().grants.unwrap().remove(0);
    assert_eq!(grant.grantee.unwrap().type_.as_str(), "Group");
}

#[test]
fn lists_and_values_are_bounded() {
    let is_read = |part: &str, count: usize| {
        let document = format!("<CompleteMultipartUpload>{}</CompleteMultipartUpload>", part.repeat(count));
        canonicalize(document.as_bytes(), &COMPLETION).is_ok()
    };
    assert!(is_read("<Part><PartNumber>1</PartNumber><ETag/><ChecksumCRC32/></Part>", 10_000));
    assert!(!is_read("<Part/>", 10_001));
    assert!(!is_read(&format!("<Part>{}</Part>", "<ETag/>".repeat(1_000)), 100));
    assert_eq!(deleted_keys(deletion(&"a".repeat(VALUE_BYTES_MAX + 1))), None);
}
