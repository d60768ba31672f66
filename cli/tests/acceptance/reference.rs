//! The manual's table of Protocol Buffers requests agrees with the program.

use crate::harness::{Http, Node};
use rondel_proto::riak::{Code, RiakError, batch, feed, range, ring, transaction};
use std::{
    collections::BTreeSet,
    io::{Read as _, Write as _},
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
    let (_, page) = include_str!("../../../docs/using/http.md").split_once("\n## Protocol Buffers").unwrap();
    let rows = page.lines().filter(|line| line.starts_with("| ") && line[2..].starts_with(char::is_numeric));
    let listed = rows.map(|row| row[..row.find("` |").unwrap() + 1].to_owned());
    assert_eq!(listed.collect::<BTreeSet<_>>(), served);
}
