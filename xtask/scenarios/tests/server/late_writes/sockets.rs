//! Writes that wait for a paused node, or whose client has gone. No client here numbers its attempts.

use super::*;
use rondel_core::testing::Link;

const PAUSES: [Duration; 2] = [Duration::from_millis(600), Duration::from_secs(20)];

#[test]
fn writes_that_have_waited_for_a_paused_node_are_refused_and_later_ones_run() {
    run(async |nodes| {
        for (kind, pause) in ALL_TYPES.into_iter().flat_map(|kind| PAUSES.map(|pause| (kind, pause))) {
            nodes.set(0, kind, "kept", "new").await;
            let mut open = nodes.send(3, &delete(kind, "absent", None)).await;
            let mut idle = nodes.send(3, &delete(kind, "absent", None)).await;
            response(&mut open).await.unwrap();
            response(&mut idle).await.unwrap();

            nodes.0.pause(3);
            let pipelined = [put(kind, "absent", "late", None), delete(kind, "kept", None)].concat();
            open.write_all(&pipelined).await.unwrap();
            let mut in_backlog = nodes.send(3, &delete(kind, "kept", None)).await;
            nodes.sleep(pause).await;
            nodes.0.resume(3);

            let responses =
                [response(&mut open).await, response(&mut open).await, response(&mut in_backlog).await];
            assert_eq!(responses, [Err(ErrorCode::Unavailable); 3], "{kind}, {pause:?}");
            nodes.sleep(SETTLED).await;
            assert_eq!(nodes.values(kind, "kept").await, [Some("new".into())], "{kind}, {pause:?}");
            assert_eq!(nodes.values(kind, "absent").await, [], "{kind}, {pause:?}");

            for connection in [&mut open, &mut idle, &mut in_backlog] {
                nodes.set(0, kind, "kept", "new").await;
                connection.write_all(&delete(kind, "kept", None)).await.unwrap();
                response(connection).await.unwrap();
                assert_eq!(nodes.newest(kind, "kept").await, None);
            }
        }
    });
}

#[test]
fn a_short_pause_refuses_nothing() {
    run(async |nodes| {
        nodes.0.pause(3);
        let mut waiting = nodes.send(3, &put(SIBLINGS, "k", "v", None)).await;
        // A stall is a gap of 500 ms since the last heartbeat, which may be 250 ms old when the pause begins.
        nodes.sleep(Duration::from_millis(240)).await;
        nodes.0.resume(3);

        assert_eq!(response(&mut waiting).await, Ok(()));
    });
}

#[test]
fn a_half_closed_connection_abandons_only_a_write_with_an_id() {
    run(async |nodes| {
        for kind in ALL_TYPES {
            let (owners, outsider) = nodes.placement(kind, "k");
            for node in [owners[0], outsider] {
                for (attempt, expected) in [(Some((1, 1)), Err(ErrorCode::Unavailable)), (None, Ok(()))] {
                    let mut connection = nodes.send(node, &put(kind, "k", "v", attempt)).await;
                    connection.shutdown().await.unwrap();

                    assert_eq!(response(&mut connection).await, expected, "{kind}, node {node}");
                    assert_eq!(nodes.newest(kind, "k").await.is_some(), expected.is_ok());
                }
                nodes.delete(0, kind, "k").await;
            }
        }
    });
}

#[test]
fn a_put_that_was_forwarded_to_a_paused_owner_does_not_run_after_its_call() {
    for release in [application, |node| application(node).unfinalized()] {
        run_release(release, async |nodes| {
            for kind in ORDINARY {
                let (owners, outsider) = nodes.placement(kind, "k");
                nodes.set(outsider, kind, "k", "0").await;

                nodes.0.pause(owners[0]);
                nodes.set(outsider, kind, "k", "1").await;
                nodes.set(owners[1], kind, "k", "2").await;
                nodes.0.resume(owners[0]);

                nodes.sleep(SETTLED).await;
                assert_eq!(nodes.values(kind, "k").await, [Some("2".into())], "{kind}");
            }
        });
    }
}

#[test]
fn a_consistent_write_that_was_forwarded_to_a_paused_owner_runs_only_if_its_client_still_waits() {
    run(async |nodes| {
        let (owners, outsider) = nodes.placement(CONSISTENT, "k");
        for has_gone in [true, false] {
            // A write goes only to a coordinator that has just answered.
            nodes.delete(outsider, CONSISTENT, "k").await;
            nodes.0.pause(owners[0]);
            let mut connection = nodes.send(outsider, &put(CONSISTENT, "k", "v", Some((1, 1)))).await;
            nodes.sleep(Duration::from_secs(1)).await;
            if has_gone {
                connection.shutdown().await.unwrap();
            }
            nodes.0.resume(owners[0]);

            assert_eq!(response(&mut connection).await.is_ok(), !has_gone);
            nodes.sleep(SETTLED).await;
            assert_eq!(nodes.newest(CONSISTENT, "k").await.is_some(), !has_gone);
        }
    });
}

#[test]
fn a_consistent_write_is_not_proposed_if_its_node_has_stalled_during_the_first_phase() {
    run(async |nodes| {
        let (owners, _) = nodes.placement(CONSISTENT, "k");
        let latency = Duration::from_millis(50);
        nodes.0.control().net().set_links(Link {
            latency_min: latency,
            latency_max: latency,
            ..Link::perfect()
        });

        let mut connection = nodes.send(owners[0], &put(CONSISTENT, "k", "v", None)).await;
        nodes.sleep(latency).await;
        nodes.0.pause(owners[0]);
        nodes.sleep(Duration::from_secs(1)).await;
        nodes.0.resume(owners[0]);

        assert_eq!(response(&mut connection).await, Err(ErrorCode::Unavailable));
        assert_eq!(nodes.newest(CONSISTENT, "k").await, None);
    });
}
