//! The reference pages that are written by hand agree with the program.

use crate::harness::{Http, Node};
use rondel_proto::riak::{Code, RiakError, batch, feed, range, ring, transaction};
use std::{
    collections::BTreeSet,
    fs,
    io::{Read as _, Write as _},
    path::Path,
};

#[test]
fn the_protocol_buffers_page_lists_exactly_the_requests_that_a_node_serves() {
    let folder = tempfile::tempdir().unwrap();
    let node = Node::start(folder.path(), &[]);
    node.serves();
    let respond = |number: u8| {
        let mut stream = Http::connect(node.pb()).into_stream();
        stream.write_all(&[0, 0, 0, 1, number]).unwrap();
        let mut length = [0; 4];
        stream.read_exact(&mut length).unwrap();
        let mut response = vec![0; u32::from_be_bytes(length) as usize];
        stream.read_exact(&mut response).unwrap();
        response
    };
    let is_served = |code: &Code| {
        let response = respond(code.number());
        // With security off, a node treats a login as Riak does: as an unknown message.
        *code == Code::RpbAuthReq
            || !String::from_utf8_lossy(&response).contains(&RiakError::not_served(*code).to_string())
    };
    let served = (0..=u8::MAX).filter_map(Code::from_number).filter(is_served);
    let mut served: BTreeSet<String> =
        served.map(|code| format!("| {} | `{}`", code.number(), code.name())).collect();
    // Rondel's own requests are not among Riak's codes.
    assert_eq!(respond(ring::REQUEST_CODE)[0], ring::RESPONSE_CODE);
    served.insert(format!("| {} | `RondelRingReq`", ring::REQUEST_CODE));
    assert_eq!(respond(batch::REQUEST_CODE)[0], batch::RESPONSE_CODE);
    served.insert(format!("| {} | `RondelBatchReq`", batch::REQUEST_CODE));
    assert_eq!(respond(feed::REQUEST_CODE)[0], feed::RESPONSE_CODE);
    served.insert(format!("| {} | `RondelFeedReq`", feed::REQUEST_CODE));
    assert!(String::from_utf8_lossy(&respond(feed::POLL_CODE)).contains("there is no feed"));
    served.insert(format!("| {} | `RondelPollReq`", feed::POLL_CODE));
    assert!(String::from_utf8_lossy(&respond(transaction::REQUEST_CODE)).contains("1 to 100 items"));
    served.insert(format!("| {} | `RondelTransactionReq`", transaction::REQUEST_CODE));
    assert!(String::from_utf8_lossy(&respond(range::REQUEST_CODE)).to_lowercase().contains("bucket"));
    served.insert(format!("| {} | `RondelRangeReq`", range::REQUEST_CODE));
    let page = include_str!("../../../docs/using/protocol-buffers.md");
    let rows = page.lines().filter(|line| line.starts_with("| ") && line[2..].starts_with(char::is_numeric));
    let listed = rows.map(|row| row[..row.find("` |").unwrap() + 1].to_owned());
    assert_eq!(listed.collect::<BTreeSet<_>>(), served);
}

#[test]
fn the_admin_api_page_lists_every_route() {
    let page = include_str!("../../../docs/operating/admin-api.md");
    let routes = literals("../server/admin/src/serve", "/v1/");
    assert!(routes.contains("/v1/security/grant"), "{routes:?}");
    let missing: Vec<_> = routes.iter().filter(|route| !page.contains(&format!("`{route}`"))).collect();
    assert!(missing.is_empty(), "docs/operating/admin-api.md does not list {missing:?}");
}

#[test]
fn the_commands_page_lists_every_environment_variable() {
    let page = include_str!("../../../docs/using/commands.md");
    let variables = literals("src", "RONDEL_");
    assert!(variables.contains("RONDEL_HOSTS"), "{variables:?}");
    let missing: Vec<_> = variables.iter().filter(|name| !page.contains(&format!("`{name}`"))).collect();
    assert!(missing.is_empty(), "docs/using/commands.md does not list {missing:?}");
}

/// Returns the string literals that begin with `prefix` and are one word, from a directory's Rust sources without tests.
fn literals(directory: impl AsRef<Path>, prefix: &str) -> BTreeSet<String> {
    let mut found = BTreeSet::new();
    for entry in fs::read_dir(Path::new(env!("CARGO_MANIFEST_DIR")).join(directory)).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            found.extend(literals(&path, prefix));
        } else if path.extension().is_some_and(|extension| extension == "rs") && !path.ends_with("tests.rs") {
            let source = fs::read_to_string(&path).unwrap();
            let code = source.split("#[cfg(test)]\nmod tests").next().unwrap();
            let starts = code.match_indices(&format!("\"{prefix}")).map(|(at, _)| at + 1).collect::<Vec<_>>();
            let literals = starts.into_iter().filter_map(|at| code[at..].split('"').next());
            found.extend(literals.filter(|literal| !literal.contains(' ')).map(str::to_owned));
        }
    }
    found
}
