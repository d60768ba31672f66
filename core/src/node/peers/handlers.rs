//! Message handlers: the one place where a subsystem registers the messages that it answers.
//!
//! [`CONTROL`] has the messages about the node and the cluster. [`SERVICE`] has the core messages about a service's data,
//! whose numbers are in [`core_message`]. [`inbound`](super::inbound) checks trust and admission before it calls a handler.

mod table;

pub(crate) use table::{Port, ServiceRequest};

use super::{
    control::owned,
    time_polls::{AskTime, ConfirmTime},
};
use crate::{
    anti_entropy::{compare, exchange, roots::CompareRoots, split},
    consensus::{Accept, Decided, Prepare, StatePull},
    dispatch::{AskClock, write_batches},
    feed::request,
    gc::tombstones,
    handoff::{hinted::batch, load, pieces, refill::slice},
    liveness::{self, Ack, AckFor, Ping, PingFor},
    membership::{
        forming::JoinRequest,
        gossip::{Delta, Digest, PartialDigest, Summary},
    },
    node::{
        availability::survey::{AskCondition, AskSpace, AskSurroundings, TestSync},
        consensus::{
            forks::AskState,
            proposing::Propose,
            recovering::Adopt,
            voting::{Confirm, UnanimousAccept, UnanimousPrepare},
        },
        lifecycle::{
            rollback::AskPast,
            stale_check::{AskAside, AskReaped},
            stopping::DrainRequests,
        },
        links::{ApplyLinkSettings, AskLinkNotes, AskLinks},
        registers::{AcceptLoss, AcceptLossInRing, AskLoss, AskLossInRing},
        reports::{
            changes::{AskBelated, Belated, TakeCursor},
            explanation::AskWaits,
            garbage::AskGarbage,
            hot_keys::AskTraffic,
            repairs::AskRepair,
            staleness::{AskStaleness, ProbeRead},
            transfers::AskReport,
        },
    },
    replication::message::{
        LinkAddresses, LinkAgree, LinkAsk, LinkAskMissed, LinkCheck, LinkConfirm, LinkFetch,
    },
    request::{RequestError, missed, pipe, query, replica_lag, scan, totals, watch::listen},
    vnode::master::core_message,
};
use bytes::Bytes;
use rondel_proto::{Message, Wire};
use std::sync::LazyLock;
use table::{ControlTable, ServiceTable};

/// Handlers of the control service.
pub(crate) static CONTROL: LazyLock<ControlTable> = LazyLock::new(|| {
    let mut table = ControlTable::default();
    failure_detection_and_gossip(&mut table);
    consensus_and_membership(&mut table);
    reports(&mut table);
    replication(&mut table);
    registers(&mut table);
    table
});

/// Handlers of the core messages that do not go to a vnode.
pub(crate) static SERVICE: LazyLock<ServiceTable> = LazyLock::new(|| {
    let mut table = ServiceTable::default();
    client_requests(&mut table);
    handoff(&mut table);
    anti_entropy(&mut table);
    garbage_collection(&mut table);
    table
});

fn failure_detection_and_gossip(table: &mut ControlTable) {
    table.inline::<Ping>(|node, from, body| node.on_liveness(from.node, body, liveness::Message::Ping));
    table.inline::<Ack>(|node, from, body| node.on_liveness(from.node, body, liveness::Message::Ack));
    table.inline::<PingFor>(|node, from, body| node.on_liveness(from.node, body, liveness::Message::PingFor));
    table.inline::<AckFor>(|node, from, body| node.on_liveness(from.node, body, liveness::Message::AckFor));
    table.inline::<Digest>(|node, from, body| {
        let (answer, wanted) = node.health.on_digest(&node.shared, from.node, &owned::<Digest>(body)?);
        node.carry_out(wanted);
        Ok(answer.encode())
    });
    table.inline::<Summary>(|node, from, body| {
        Ok(node.health.on_summary(&node.shared, from.node, &owned::<Summary>(body)?).encode())
    });
    table.inline::<PartialDigest>(|node, _, body| {
        let (answer, wanted) = node.health.on_partial_digest(&node.shared, &owned::<PartialDigest>(body)?);
        node.carry_out(wanted);
        Ok(answer.encode())
    });
    table.inline::<Delta>(|node, _, body| {
        node.carry_out(node.health.on_delta(&node.shared, owned::<Delta>(body)?));
        Ok(Bytes::new())
    });
    table.spawned::<DrainRequests, _>("drain-serve", |node, from, _| async move {
        node.on_drain_requests(from.node).await
    });
}

fn consensus_and_membership(table: &mut ControlTable) {
    consensus_message::<Prepare>(table);
    consensus_message::<Accept>(table);
    consensus_message::<UnanimousPrepare>(table);
    consensus_message::<UnanimousAccept>(table);
    consensus_message::<Decided>(table);
    consensus_message::<StatePull>(table);
    table
        .spawned::<JoinRequest, _>(
            "join-serve",
            |node, from, body| async move { node.on_join(&from, body).await },
        )
        .open_to_strangers(Port::Requests);
    table.spawned::<Propose, _>("propose-serve", |node, _, body| async move {
        node.on_propose(owned(body)?).await
    });
    table.spawned::<Adopt, _>("adopt-serve", |node, from, body| async move {
        node.on_adopt(from.node, owned(body)?).await
    });
    table
        .spawned::<AskState, _>("state-serve", |node, from, body| async move {
            node.on_ask_state(&from, owned(body)?).await
        })
        .open_to_strangers(Port::Requests);
}

fn consensus_message<M: Message>(table: &mut ControlTable) {
    table.spawned::<M, _>("sequence-serve", |node, from, body| async move {
        node.on_sequence(from.node, M::ID, body).await
    });
}

fn reports(table: &mut ControlTable) {
    table.inline::<AskReport>(|node, _, _| Ok(node.report().encode()));
    table.inline::<AskCondition>(|node, _, _| Ok(node.condition().encode()));
    table.inline::<AskSurroundings>(|node, _, _| Ok(node.surroundings().encode()));
    table.spawned::<AskSpace, _>(
        "space-serve",
        |node, _, _| async move { Ok(node.spare_bytes().await.encode()) },
    );
    table.spawned::<TestSync, _>("test-sync-serve", |node, _, _| async move {
        Ok(node.syncs_promptly().await.encode())
    });
    table.inline::<AskRepair>(|node, _, body| Ok(node.repair_report(&owned::<AskRepair>(body)?).encode()));
    table.inline::<CompareRoots>(|node, _, body| owned::<CompareRoots>(body)?.serve(&node.shared));
    table.inline::<AskReaped>(|node, _, _| Ok(node.reaped().encode()));
    table.spawned::<AskAside, _>(
        "aside-serve",
        |node, _, body| async move { node.on_aside(owned(body)?).await },
    );
    table.spawned::<AskGarbage, _>("garbage-serve", |node, _, body| async move {
        Ok(node.find_garbage(&owned(body)?).await?.encode())
    });
    table.inline::<AskTime>(|node, _, _| Ok(node.time.report().encode()));
    table.inline::<ConfirmTime>(|node, _, body| Ok(node.confirm_time(&owned(body)?).encode()));
    table.inline::<AskPast>(|node, _, _| Ok(node.past().encode()));
    table.spawned::<AskStaleness, _>("staleness-serve", |node, _, body| async move {
        Ok(node.replay_writes(&owned(body)?).map_err(RequestError::into_failure)?.encode())
    });
    // It stands for a read, so it waits for the scheduler as a read's task does.
    table.spawned::<AskClock, _>("clock-serve", |node, _, _| async move {
        Ok(node.shared.master.clock.now_us().encode())
    });
    table.spawned::<ProbeRead, _>("probe-serve", |node, _, body| async move {
        Ok(node.probe_read(owned(body)?).await?.encode())
    });
    table.spawned::<TakeCursor, _>("cursor-serve", |node, _, _| async move {
        Ok(node.take_cursor().await?.encode())
    });
    table.inline::<AskWaits>(|node, _, body| Ok(node.waits(&owned(body)?).unwrap_or_default().encode()));
    table.inline::<AskTraffic>(|node, _, body| Ok(node.traffic(&owned(body)?).encode()));
}

fn replication(table: &mut ControlTable) {
    table.inline::<AskLinks>(|node, _, _| Ok(node.link_reports().encode()));
    table.inline::<AskLinkNotes>(|node, _, _| Ok(node.link_notes().encode()));
    table.spawned::<ApplyLinkSettings, _>("link-settings", |node, from, body| async move {
        node.on_apply_link_settings(from.node, &owned(body)?).await
    });
    table.inline::<AskBelated>(|_, _, _| Ok(Belated::ANY_TIME.encode()));
    table
        .spawned::<LinkAsk, _>(
            "link-serve",
            |node, from, body| async move { node.on_link(&from, body).await },
        )
        .open_to_strangers(Port::Bulk);
    table
        .spawned::<LinkAgree, _>(
            "link-agree",
            |node, from, body| async move { node.on_agree(&from, body).await },
        )
        .open_to_strangers(Port::Bulk);
    table
        .spawned::<LinkCheck, _>("link-check", |node, from, body| async move {
            node.on_link_check(&from, owned(body)?).await
        })
        .open_to_strangers(Port::Bulk);
    table
        .spawned::<LinkAddresses, _>("link-addresses", |node, from, body| async move {
            node.on_link_addresses(&from, owned(body)?).await
        })
        .open_to_strangers(Port::Bulk);
    table
        .spawned::<LinkConfirm, _>("link-confirm", |node, from, body| async move {
            node.on_link_confirm(&from, owned(body)?).await
        })
        .open_to_strangers(Port::Bulk);
    table
        .spawned::<LinkFetch, _>("link-fetch", |node, from, body| async move {
            node.on_link_fetch(&from, owned(body)?).await
        })
        .open_to_strangers(Port::Bulk);
    table
        .spawned::<LinkAskMissed, _>("link-missed", |node, from, body| async move {
            node.on_link_ask_missed(&from, &owned(body)?).await
        })
        .open_to_strangers(Port::Bulk);
}

fn registers(table: &mut ControlTable) {
    table.inline::<AskLoss>(|node, _, _| Ok(node.loss_report(None)?.encode()));
    table.inline::<AskLossInRing>(|node, _, body| {
        Ok(node.loss_report(Some(owned::<AskLossInRing>(body)?.bits))?.encode())
    });
    table.inline::<AcceptLossInRing>(|node, _, body| {
        let AcceptLossInRing { bits, partitions } = owned(body)?;
        node.on_accept_loss(Some(bits), &partitions).map(|()| ().encode())
    });
    table.inline::<AcceptLoss>(|node, _, body| {
        node.on_accept_loss(None, &owned::<AcceptLoss>(body)?.partitions).map(|()| ().encode())
    });
    table.inline::<Confirm>(|node, _, body| Ok(node.on_confirm(&owned(body)?).encode()));
}

fn client_requests(table: &mut ServiceTable) {
    table.spawned(core_message::ABSORB_BATCH, "write-batch-serve", |request| async move {
        let ServiceRequest { shared, topology, service, body, deadline, .. } = request;
        write_batches::serve(&shared, &topology, service, body, deadline).await
    });
    table.spawned(core_message::SCAN, "scan-serve", |request| async move {
        let ServiceRequest { shared, topology, service, head, key, body, .. } = request;
        scan::serve(&shared, &topology, service, &head, key, body).await
    });
    table.spawned(core_message::CHANGES, "changes-serve", |request| async move {
        scan::changes::serve(&request.shared, request.service, request.body).await
    });
    table.spawned(core_message::QUERY, "query-serve", |request| async move {
        query::serve(&request.shared, request.service, request.body).await
    });
    table.spawned(core_message::QUERY_SINCE, "query-serve", |request| async move {
        query::serve_since(&request.shared, request.service, request.body).await
    });
    table.spawned(core_message::QUERY_IF_CURRENT, "query-serve", |request| async move {
        query::serve_if_current(&request.shared, request.service, request.body).await
    });
    table.spawned(core_message::QUERY_DESCENDING, "query-serve", |request| async move {
        query::serve_descending(&request.shared, request.service, request.body).await
    });
    table.spawned(core_message::QUERY_FIELD, "query-serve", |request| async move {
        query::serve_field(&request.shared, request.service, request.body)
    });
    table.spawned(core_message::QUERY_EVIDENCE, "query-serve", |request| async move {
        query::serve_evidence(&request.shared, request.service, request.body).await
    });
    table.inline(core_message::PING, |_| Ok(Bytes::new()));
    table.inline(core_message::QUERY_UNFIT, |request| {
        query::serve_unfit(&request.shared, &request.topology, request.service, request.body)
    });
    table.spawned(core_message::PIPE, "pipe-serve", |request| {
        pipe::owner::serve(request.shared, request.service, request.body, request.deadline)
    });
    table.spawned(core_message::PIPE_RANGE, "pipe-serve", |request| {
        pipe::range::serve(request.shared, request.service, request.body, request.deadline)
    });
    table.spawned(core_message::COVER, "cover-serve", |request| {
        crate::request::coverage::serve(request.shared, request.service, request.body, request.deadline)
    });
    table.spawned(core_message::TOTALS, "totals-serve", |request| async move {
        totals::serve(&request.shared, request.service, request.body).await
    });
    table.spawned(core_message::LISTEN, "listen-serve", |request| async move {
        listen::serve(&request.shared, request.service, request.from, request.body).await
    });
    table.spawned(core_message::FEED, "feed-serve", |request| async move {
        request::owner::serve(&request.shared, request.service, request.body).await
    });
    table.spawned(core_message::FEED_DEFERRAL, "feed-defer", |request| async move {
        request::deferral::serve(&request.shared, request.service, request.body).await
    });
    table.inline(core_message::LATE, |request| {
        replica_lag::serve(&request.shared, &request.topology, request.body)
    });
    table.inline(core_message::KEPT, |request| {
        missed::serve(&request.shared, &request.topology, request.from, request.body)
    });
}

fn handoff(table: &mut ServiceTable) {
    table.spawned(core_message::HAND_OVER, "hand-over-serve", |request| async move {
        let ServiceRequest { shared, topology, service, head, body, deadline, .. } = request;
        batch::serve(&shared, &topology, service, &head, body, deadline).await
    });
    table.spawned(core_message::ABSENT, "absent-serve", |request| async move {
        let ServiceRequest { shared, topology, service, head, body, .. } = request;
        load::serve(&shared, &topology, service, &head, body).await
    });
    table.spawned(core_message::RANGE, "range-serve", |request| async move {
        let ServiceRequest { shared, topology, service, head, key, body, .. } = request;
        slice::serve(&shared, &topology, service, &head, key, body).await
    });
}

fn anti_entropy(table: &mut ServiceTable) {
    // The hash trees are in memory.
    table.inline(core_message::EXCHANGE, |request| {
        exchange::serve(&request.shared, &request.topology, request.service, request.body)
    });
    table.spawned(core_message::SPLIT_LEAF, "split-leaf-serve", |request| async move {
        split::serve(&request.shared, request.service, &request.head, request.body).await
    });
    table.spawned(core_message::COMPARE, "compare-serve", |request| async move {
        let ServiceRequest { shared, topology, service, from, head, body, deadline, .. } = request;
        if pieces::is_request(&body) {
            return Box::pin(pieces::serve(&shared, &topology, service, from, &head, body, deadline)).await;
        }
        compare::serve(&shared, &topology, service, &head, body).await
    });
}

fn garbage_collection(table: &mut ServiceTable) {
    table.spawned(core_message::SETTLE, "settle-serve", |request| async move {
        let ServiceRequest { shared, topology, service, head, body, .. } = request;
        tombstones::serve(&shared, &topology, service, &head, body).await
    });
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_core_message_has_a_handler_unless_it_is_for_a_vnode() {
        let for_vnodes = [core_message::ABSORB, core_message::FETCH, core_message::LOWER];
        for (message, name) in core_message::ALL {
            assert_eq!(SERVICE.get(message).is_none(), for_vnodes.contains(&message), "{name}");
        }
    }

    #[test]
    fn strangers_may_send_only_requests_that_authenticate_themselves() {
        let open = |port| CONTROL.open_to_strangers(port).collect::<Vec<_>>();
        assert_eq!(open(Port::Requests), [JoinRequest::ID, AskState::ID]);
        assert_eq!(
            open(Port::Bulk),
            [
                LinkAsk::ID,
                LinkAgree::ID,
                LinkCheck::ID,
                LinkAddresses::ID,
                LinkConfirm::ID,
                LinkFetch::ID,
                LinkAskMissed::ID
            ]
        );
    }
}
