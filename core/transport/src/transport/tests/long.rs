//! Frames that exceed what earlier releases receive.

use super::{hostile::Raw, simulated::cluster, *};
use crate::{
    testing::Sim,
    transport::{greeting, lane::FrameReader, link},
};
use bytes::BytesMut;
use rondel_proto::frame::{FRAME_BYTES_MAX, FRAME_INLINE_BYTES_MAX, Frame, put_request};

/// More than a connection's ordinary credit, too.
const LONG_BYTES: u32 = 66 << 20;

fn long_body() -> Bytes {
    Bytes::from(vec![9; LONG_BYTES as usize])
}

#[test]
fn a_long_request_and_its_long_reply_hold_up_no_other_request() {
    let sim = Sim::new(1);
    let mut nodes = cluster(&sim, 2);
    sim.run_until(async {
        let to = nodes[1].at.node;
        let others_pass = async |from: &Node| {
            for len in [10, 2_000_000] {
                assert_eq!(from.ask(to, head(ECHO), vec![1; len]).await.unwrap().len(), len);
            }
        };

        let request = nodes[0].send(to, head(HOLD), long_body());
        others_pass(&nodes[0]).await;
        let reply = nodes[1].held().await;
        others_pass(&nodes[0]).await;
        reply.send(Ok(long_body()));
        others_pass(&nodes[0]).await;

        assert!(request.await.unwrap() == long_body());
        assert!(nodes[1].seen.try_iter().any(|(.., body)| body == long_body()));
    });
}

#[test]
fn a_short_request_gets_a_long_reply() {
    let sim = Sim::new(2);
    let nodes = cluster(&sim, 2);
    let reply = sim.run_until(nodes[0].ask(nodes[1].at.node, head(GROW), LONG_BYTES.to_le_bytes().to_vec()));
    assert!(reply.unwrap() == long_body());
}

#[test]
fn a_full_queue_of_long_requests_refuses_only_long_ones() {
    let sim = Sim::new(3);
    let nodes = cluster(&sim, 2);
    sim.run_until(async {
        let to = nodes[1].at.node;
        let body = long_body();
        let _queued: Vec<_> = (0..7).map(|_| nodes[0].send(to, head(HOLD), body.clone())).collect();

        assert_eq!(code(nodes[0].ask(to, head(HOLD), body).await), FailureCode::Overloaded);
        nodes[0].ask(to, head(ECHO), vec![1; 2_000_000]).await.unwrap();
    });
}

#[tokio::test]
async fn a_peer_that_does_not_offer_to_receive_long_frames_gets_none() {
    let node = Node::start(1);
    let earlier = Raw::start(2);
    node.transport.set_peers(&[node.at, earlier.at]);

    let request = node.send(earlier.at.node, head(ECHO), vec![0; FRAME_BYTES_MAX]);
    let inbound = earlier.endpoint.accept().await.unwrap().await.unwrap();
    let (mut sender, mut receiver) = inbound.accept_bi().await.unwrap();
    greeting::receive_hello(&mut receiver).await.unwrap();
    greeting::send_hello(&mut sender, &earlier.hello()).await.unwrap();
    assert_eq!(code(request.await), FailureCode::NoRoom);

    let (outbound, _sender, _receiver) = earlier.greet(&node).await;
    let (mut sender, receiver) = outbound.open_bi().await.unwrap();
    let mut request = BytesMut::from(&[link::STREAM_LANE][..]);
    put_request(&mut request, 1, &head(GROW), b"", &LONG_BYTES.to_le_bytes());
    sender.write_all(&request).await.unwrap();

    let mut replies = FrameReader::new(&node.env, receiver, FRAME_INLINE_BYTES_MAX, Arc::default());
    let reply = awaited(&node.env, async { replies.next(&node.env).await.unwrap() }).await;
    let Frame::Failure { code, detail, .. } = reply else { panic!("not a failure") };
    assert!(Failure { code: FailureCode::from_number(code), detail }.is_of_long_reply());
}
