//! Random queries over random rows, checked against a naive matcher and across layouts of segments.

use super::*;
use fastrand::Rng;
use std::collections::BTreeMap;

const WORDS: [&str; 8] = ["a", "ab", "ba", "abc", "cab", "bcad", "dd", "añb"];
/// Prefixes of each other, around the length at which a build changes how it holds a term.
const TAGS: [&str; 7] = ["", "x", "x\0", "y", "xxxxxxxxxxxxxx", "xxxxxxxxxxxxxx\0", "xxxxxxxxxxxxxx\0y"];
const NOW_MS: u64 = 100;
const PARTITION_BITS: u8 = 2;

/// A visible document, as the naive matcher sees it.
struct Doc {
    id: (Vec<u8>, u32),
    words: Vec<String>,
    tags: Vec<String>,
    numbers: Vec<i64>,
}

/// Earlier words are more frequent.
fn word(rng: &mut Rng) -> &'static str {
    WORDS[rng.usize(..8).min(rng.usize(..12))]
}

fn random_row(rng: &mut Rng, number: u64) -> Row {
    let document = |rng: &mut Rng| {
        let body: Vec<_> = (0..rng.usize(..9)).map(|_| word(rng)).collect();
        let mut fields = vec![("text".to_owned(), Value::Text(body.join(" ")))];
        for _ in 0..rng.usize(..3) {
            fields.push(("tag_ss".into(), Value::Text(TAGS[rng.usize(..TAGS.len())].into())));
        }
        for _ in 0..rng.usize(..4) {
            fields.push(("n_ls".into(), Value::Integer(rng.i64(-300..300))));
        }
        if rng.u8(..12) == 0 {
            fields.push(("rare_t".into(), Value::Text(body.join(" "))));
        }
        (Document { fields }, if rng.u8(..5) == 0 { rng.u64(NOW_MS - 2..NOW_MS + 3) } else { u64::MAX })
    };
    let documents = (0..[0, 1, 1, 1, 1, 1, 2, 3][rng.usize(..8)]).map(|_| document(rng)).collect();
    let position = number.wrapping_mul(0x9E37_79B9_7F4A_7C15);
    Row { key: format!("key{number}").into(), position, digest: rng.u64(..), documents }
}

fn copy(row: &Row) -> Row {
    Row { key: row.key.clone(), documents: row.documents.clone(), ..*row }
}

fn visible_docs<'a>(rows: impl Iterator<Item = &'a Row>) -> Vec<Doc> {
    let mut docs = Vec::new();
    for row in rows {
        for ((document, _), ordinal) in row.documents.iter().zip(0..).filter(|(entry, _)| entry.1 > NOW_MS) {
            let values =
                |name| document.fields.iter().filter(move |field| field.0 == name).map(|f| f.1.to_string());
            docs.push(Doc {
                id: (row.key.to_vec(), ordinal),
                words: values("text").collect::<String>().split_whitespace().map(str::to_owned).collect(),
                tags: values("tag_ss").collect(),
                numbers: values("n_ls").map(|number| number.parse().unwrap()).collect(),
            });
        }
    }
    docs
}

/// Whether distinct positions exist for the rest of the phrase, with shifts that differ by at most `slop`.
fn has_phrase(words: &[String], phrase: &[&str], chosen: &[usize], slop: usize) -> bool {
    let Some(wanted) = phrase.get(chosen.len()) else {
        let shifts = || chosen.iter().enumerate().map(|(offset, position)| position + 10 - offset);
        return shifts().max().unwrap() - shifts().min().unwrap() <= slop;
    };
    let mut free = (0..words.len()).filter(|at| words[*at] == *wanted && !chosen.contains(at));
    free.any(|at| has_phrase(words, phrase, &[chosen, &[at]].concat(), slop))
}

/// A random query, and for each document its score if it matches. Phrases score NaN: the model omits their rank.
fn random_query(rng: &mut Rng, docs: &[Doc], depth: u32) -> (String, Vec<Option<f64>>) {
    let constant = |test: &dyn Fn(&Doc) -> bool| docs.iter().map(|doc| test(doc).then_some(1.0)).collect();
    let any_word = |test: &dyn Fn(&str) -> bool| constant(&|doc| doc.words.iter().any(|word| test(word)));
    let wanted = word(rng);
    match rng.u8(..if depth == 0 { 11 } else { 25 }) {
        0 => (format!("{wanted}*"), any_word(&|word| word.starts_with(wanted))),
        1 => (format!("*{wanted}"), any_word(&|word| word.ends_with(wanted))),
        2 => {
            let edits = rng.usize(..3);
            (format!("{wanted}~{edits}"), any_word(&|word| strsim::osa_distance(word, wanted) <= edits))
        }
        3 => {
            let (low, high) = (rng.i64(-300..100), rng.i64(-100..300));
            let matches = constant(&|doc| doc.numbers.iter().any(|number| (low..high).contains(number)));
            (format!("n_ls:[{low} TO {high}}}"), matches)
        }
        4 => {
            let tag = TAGS[rng.usize(..TAGS.len())];
            (format!("tag_ss:\"{tag}\""), constant(&|doc| doc.tags.iter().any(|known| known == tag)))
        }
        5 => {
            let number = docs.get(rng.usize(..50)).and_then(|doc| doc.numbers.first()).copied().unwrap_or(0);
            (format!("n_ls:{number}"), constant(&|doc| doc.numbers.contains(&number)))
        }
        6 | 7 => {
            let (phrase, slop) =
                ((0..rng.usize(2..4)).map(|_| word(rng)).collect::<Vec<_>>(), rng.usize(..4));
            let score = |doc: &Doc| has_phrase(&doc.words, &phrase, &[], slop).then_some(f64::NAN);
            (format!("\"{}\"~{slop}", phrase.join(" ")), docs.iter().map(score).collect())
        }
        8..11 => (wanted.to_owned(), bm25(docs, wanted)),
        _ => random_group(rng, docs, depth - 1),
    }
}

fn bm25(docs: &[Doc], wanted: &str) -> Vec<Option<f64>> {
    let frequency = |doc: &Doc| doc.words.iter().filter(|word| *word == wanted).count() as f64;
    let with_field = docs.iter().filter(|doc| !doc.words.is_empty()).count() as f64;
    let with_word = docs.iter().filter(|doc| frequency(doc) > 0.0).count() as f64;
    let average = docs.iter().map(|doc| doc.words.len() as f64).sum::<f64>() / with_field;
    let idf = (1.0 + (with_field - with_word + 0.5) / (with_word + 0.5)).ln();
    let score =
        |doc: &Doc| idf * frequency(doc) / (frequency(doc) + 0.3 + 0.9 * doc.words.len() as f64 / average);
    docs.iter().map(|doc| (frequency(doc) > 0.0).then(|| score(doc))).collect()
}

fn random_group(rng: &mut Rng, docs: &[Doc], depth: u32) -> (String, Vec<Option<f64>>) {
    let clause = |_| (["", "", "+", "+", "-"][rng.usize(..5)], random_query(rng, docs, depth));
    let clauses: Vec<_> = (0..2 + docs.len() % 3).map(clause).collect();
    let boost = f64::from(rng.u8(1..30)) / 10.0;
    let score = |doc: usize| {
        let scores =
            |sign| clauses.iter().filter(move |clause| clause.0 == sign).map(|clause| clause.1.1[doc]);
        if scores("+").any(|score| score.is_none()) || scores("-").any(|score| score.is_some()) {
            return None;
        }
        let sum = scores("+").chain(scores("")).flatten().reduce(|a, b| a + b);
        sum.or(clauses.iter().all(|clause| clause.0 == "-").then_some(1.0)).map(|sum| sum * boost)
    };
    let texts: Vec<_> = clauses.iter().map(|(sign, (text, _))| format!("{sign}{text}")).collect();
    (format!("({})^{boost}", texts.join(" ")), (0..docs.len()).map(score).collect())
}

/// Writes random rows in batches, as the indexer does: it deletes old versions, and sometimes merges.
fn random_history(rng: &mut Rng, schema: &Schema, keys: u64) -> (BTreeMap<Bytes, Row>, Vec<LiveSegment>) {
    let (mut rows, mut segments) = (BTreeMap::new(), Vec::<LiveSegment>::new());
    for _ in 0..7 {
        let numbers: Vec<_> = (0..rng.u64(..keys / 2)).map(|_| rng.u64(..keys)).collect();
        let batch: Vec<_> = numbers.into_iter().map(|number| random_row(rng, number)).collect();
        for row in &batch {
            for live in &mut segments {
                live.segment
                    .find(&row.key)
                    .unwrap()
                    .for_each(|doc| Arc::make_mut(&mut live.deleted).insert(doc));
            }
            rows.insert(row.key.clone(), copy(row));
        }
        segments.push(open(build(schema, &batch).unwrap()));
        if rng.u8(..3) == 0 {
            let inputs = segments.split_off(rng.usize(..segments.len()));
            segments.push(open(merge(&inputs).unwrap()));
        }
    }
    (rows, segments)
}

/// Searches as a cluster does: with nodes that each answer for some partitions, and in pages.
fn search_in_pages(
    query: &Query,
    segments: &[LiveSegment],
    nodes: &[&[u16]],
    page: usize,
) -> (Vec<Hit>, u64) {
    fn through_json<T: serde::Serialize + serde::de::DeserializeOwned>(value: &T) -> T {
        serde_json::from_str(&serde_json::to_string(value).unwrap()).unwrap()
    }
    let view = |partitions| View { segments, partition_bits: PARTITION_BITS, partitions, now_ms: NOW_MS };
    let mut statistics = Statistics::default();
    for (_, part) in nodes.iter().flat_map(|node| query.statistics(&view(node)).unwrap()) {
        statistics.add(&through_json(&part));
    }
    let mut hits = Vec::new();
    loop {
        let (mut next, mut found) = (Vec::new(), 0);
        for node in nodes {
            let matches = through_json(&query.search(&view(node), &statistics, page, hits.last()).unwrap());
            found += matches.counts.iter().map(|count| count.1).sum::<u64>();
            next.extend(matches.hits);
        }
        next.sort_by(|a, b| query.compare(a, b));
        next.truncate(page);
        let is_last = next.len() < page;
        hits.extend(next);
        if is_last {
            return (hits, found);
        }
    }
}

fn check(seed: u64, keys: u64, queries: usize) {
    let (rng, schema) = (&mut Rng::with_seed(seed), schema("_yz_default"));
    let (rows, segments) = random_history(rng, &schema, keys);
    let fresh = build(&schema, &rows.values().map(copy).collect::<Vec<_>>()).unwrap();
    assert!(merge(&segments).unwrap() == fresh, "seed {seed}: merging differs from building");
    let fresh = [open(fresh)];
    let docs = visible_docs(rows.values());

    for _ in 0..queries {
        let (q, scores) = random_query(rng, &docs, 2);
        let order = rng.usize(..3);
        let sort =
            [None, Some("tag_ss desc, n_ls asc"), Some("n_ls desc, score desc")][order].map(str::to_owned);
        let context = format!("seed {seed}: {q} sorted by {sort:?}");
        let query = Query::parse(&schema, &QueryText { sort, ..text(&q) }).expect(&context);
        let (hits, found) = search_in_pages(&query, &fresh, &[&[0, 1, 2, 3]], usize::MAX);
        let paged = search_in_pages(&query, &segments, &[&[2], &[3, 0], &[1]], 1 + hits.len() / 3);
        assert!(paged == (hits.clone(), found), "{context}: the layout changes the result");

        let matching = docs.iter().zip(scores).filter_map(|(doc, score)| Some((&doc.id, (doc, score?))));
        let expected: BTreeMap<_, _> = matching.collect();
        assert_eq!((hits.len(), found), (expected.len(), expected.len() as u64), "{context}");
        let rank = |hit: &Hit| {
            let (doc, score) = expected.get(&(hit.key.clone(), hit.ordinal)).expect(&context);
            assert!(
                score.is_nan() || (f64::from(hit.score) - score).abs() <= score * 1e-5,
                "{context}: {hit:?}"
            );
            assert_eq!(hit.digest, rows[&hit.key[..]].digest);
            let tag = std::cmp::Reverse(doc.tags.iter().max().filter(|_| order == 1));
            let number =
                [Some(0), doc.numbers.iter().copied().min(), doc.numbers.iter().map(|n| -n).min()][order];
            (tag, number.unwrap_or(i64::MAX), if order == 1 { 0.0 } else { -hit.score }, &doc.id)
        };
        let ranks: Vec<_> = hits.iter().map(rank).collect();
        assert!(ranks.is_sorted_by(|a, b| a < b), "{context}: wrong order");
    }
}

#[test]
fn small_indexes_agree_with_the_naive_matcher_in_any_layout() {
    (0..20).for_each(|seed| check(seed, 4 + 4 * seed, 25));
}

/// Posting lists and columns have several blocks, and selective clauses seek in them.
#[test]
fn large_index_agrees_with_the_naive_matcher_in_any_layout() {
    check(100, 2500, 20);
}

/// The dictionary is large enough for patterns to seek past the terms that cannot match.
#[test]
fn patterns_find_the_same_terms_as_a_scan_of_the_dictionary() {
    let (rng, schema) = (&mut Rng::with_seed(1), schema("_yz_default"));
    let word = |rng: &mut Rng| -> String {
        (0..rng.usize(1..8)).map(|_| ['a', 'b', 'c', 'ñ', 'ö'][rng.usize(..5)]).collect()
    };
    let words: Vec<_> = (0..2000).map(|_| word(rng)).collect();
    let row = |(word, number): (&String, u16)| {
        let document = Document { fields: vec![("text".to_owned(), Value::Text(word.clone()))] };
        let key = number.to_be_bytes().to_vec().into();
        Row { key, position: 0, digest: 0, documents: vec![(document, u64::MAX)] }
    };
    let segments = [open(build(&schema, &words.iter().zip(0..).map(row).collect::<Vec<_>>()).unwrap())];
    let check = |q: String, is_match: &dyn Fn(&str) -> bool| {
        let hits = search(&schema, &segments, &text(&q)).unwrap().hits;
        let number = |hit: &Hit| usize::from(u16::from_be_bytes([hit.key[0], hit.key[1]]));
        let expected: Vec<_> = (0..words.len()).filter(|&number| is_match(&words[number])).collect();
        assert_eq!(hits.iter().map(number).collect::<Vec<_>>(), expected, "{q}");
    };
    for _ in 0..30 {
        let (wanted, other) = (word(rng), word(rng));
        for edits in 0..3 {
            check(format!("{wanted}~{edits}"), &|word| strsim::osa_distance(word, &wanted) <= edits);
        }
        check(format!("/{wanted}.*|{other}/"), &|word| word.starts_with(&wanted) || word == other);
        check(format!("/{}\\b/", wanted.to_uppercase()), &|word| word == wanted);
        check(format!("?{wanted}*"), &|word| word[word.ceil_char_boundary(1)..].starts_with(&wanted));
    }
}

/// A merge decodes postings and positions in blocks of 128.
#[test]
fn merge_equals_build_around_block_boundaries() {
    let schema = schema("_yz_default");
    for (docs, repeats) in [(127, 1), (128, 1), (129, 1), (256, 3), (1, 128), (2, 300)] {
        let row = |number: usize| {
            let body = format!("{}end", "same other ".repeat(repeats));
            let document = Document { fields: vec![("text".to_owned(), Value::Text(body))] };
            Row {
                key: number.to_string().into(),
                position: 0,
                digest: 0,
                documents: vec![(document, u64::MAX)],
            }
        };
        let rows: Vec<_> = (0..2 * docs).map(row).collect();
        let halves: Vec<_> = rows.chunks(docs).map(|half| open(build(&schema, half).unwrap())).collect();
        assert!(merge(&halves).unwrap() == build(&schema, &rows).unwrap(), "{docs} documents of {repeats}");
    }
}

#[test]
fn segment_finds_each_row_and_describes_its_documents() {
    let rng = &mut Rng::with_seed(7);
    let rows: Vec<_> = (0..200).map(|number| random_row(rng, number)).collect();
    let segment = open(build(&schema("_yz_default"), &rows).unwrap()).segment;
    for row in &rows {
        let docs = segment.find(&row.key).unwrap();
        assert_eq!(docs.len(), row.documents.len().max(1));
        for doc in docs.clone() {
            assert_eq!(segment.key(doc).unwrap(), row.key);
            assert_eq!((segment.position(doc), segment.digest(doc)), (row.position, row.digest));
            assert_eq!(segment.starts_row(doc), doc == docs.start);
            assert_eq!(segment.is_placeholder(doc), row.documents.is_empty());
        }
    }
    assert!(["", "key", "key1x", "z"].iter().all(|key| segment.find(key.as_bytes()).unwrap().is_empty()));
    assert!(segment.key(segment.docs()).is_err());
}

#[test]
fn deleted_set_survives_serialization() {
    let mut deleted = Deleted::default();
    [3, 64, 3, 1000].into_iter().for_each(|doc| deleted.insert(doc));
    let copy = Deleted::from_bytes(&deleted.to_bytes());
    assert_eq!((deleted.len(), copy.len()), (3, 3));
    assert_eq!((0..2000).filter(|&doc| copy.contains(doc)).collect::<Vec<_>>(), [3, 64, 1000]);
}
