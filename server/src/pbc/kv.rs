//! Request handlers of Riak's Protocol Buffers API.
//!
//! References: riak_kv_pb_object.erl, riak_kv_pb_bucket.erl, riak_core_pb_bucket.erl, riak_kv_pb_crdt.erl,
//! riak_kv_pb_counter.erl. Differences from Riak: the default bucket type keeps siblings by default, as its properties
//! show. Only the store issues versions, so `asis` is refused, a client's vtag and modification time are ignored, and a
//! vector clock from a Riak cluster counts as empty.

use super::{
    PbService,
    contents::{content_of, contents},
    feeds, props, search,
    words::{of_list, of_props},
};
use crate::{
    NodeServices,
    admission::Metered as _,
    batch::ResponseBudget,
    data_types,
    guard::Guard,
    operations::{
        BucketProps, Buckets, Delete, Error, Fetch, FoundValue, Get, Keys, Preflist, Principal, Put,
        ResetBucketProps, Ring, RingLineage, Server, SetBucketProps, SetTypeProps, TypeProps, Update, parts,
    },
    riak::{RawReadQuorums, RawWriteQuorums, SERVER_VERSION, bucket, context, default_type, timeout},
};
use bytes::Bytes;
use futures_util::{Stream, StreamExt};
use rondel_core::{Cluster, node::ServedSlot, proto::id::RequestId};
use rondel_kv::{Client, Condition, PutOptions};
use rondel_proto::riak::{
    ErrorCode, RiakError,
    batch::{RondelBatchReq, RondelBatchResp},
    feed::{RondelFeedReq, RondelFeedResp, RondelPollReq, RondelPollResp},
    messages::*,
    range::{RondelRangeReq, RondelRangeResp},
    ring::{RondelRingReq, RondelRingResp},
    transaction::{RondelTransactionReq, RondelTransactionResp},
};
use std::{sync::Arc, time::Duration};

/// Handles Protocol Buffers requests on a node.
pub struct KvService {
    pub(super) server: Server,
    node: Bytes,
    impairment: crate::impairment::ImpairmentCache,
}

impl KvService {
    /// Returns the request handler of a node.
    pub fn from_services(node: Arc<NodeServices>) -> Self {
        Self {
            node: Bytes::copy_from_slice(node.cluster.name().as_bytes()),
            server: Server::new(node),
            impairment: crate::impairment::ImpairmentCache::default(),
        }
    }

    /// Returns the request handler of a node with the default services.
    pub fn new(cluster: &Cluster, client: Client, guard: Guard) -> Self {
        Self::from_services(Arc::new(NodeServices::new(cluster, client, guard)))
    }

    /// Reads an object. Returns `None` if it does not fit into the `budget` of a batch.
    pub(super) async fn get_within(
        &self,
        who: &Principal,
        request: RpbGetReq,
        budget: Option<&ResponseBudget>,
    ) -> Result<Option<RpbGetResp>, RiakError> {
        let asked = Get {
            bucket: bucket(request.r#type, request.bucket).map_err(Error::from)?,
            key: request.key,
            reads: RawReadQuorums {
                r: request.r,
                pr: request.pr,
                node_confirms: request.node_confirms,
                n_val: request.n_val,
                basic_quorum: request.basic_quorum,
                notfound_ok: request.notfound_ok,
                sloppy_quorum: request.sloppy_quorum,
                timeout: timeout(request.timeout),
            },
            head: request.head == Some(true),
        };
        let (found, meter) = self.server.ask(who, asked).await?;
        let fetched = match found {
            None => return Ok(Some(RpbGetResp::default())),
            Some(FoundValue::DataType(fetched)) => return Ok(Some(data_types::head(&fetched))),
            Some(FoundValue::Object(fetched)) => fetched,
        };
        let vclock = fetched.context.to_bytes();
        // Checked before `if_modified`: a client that has the tombstone's vclock must still get "not found".
        if fetched.is_deleted() {
            let vclock = (request.deletedvclock == Some(true)).then_some(vclock);
            return Ok(Some(RpbGetResp { vclock, ..RpbGetResp::default() }));
        }
        if request.if_modified.is_some_and(|known| known == vclock) {
            return Ok(Some(RpbGetResp { unchanged: Some(true), ..RpbGetResp::default() }));
        }
        if budget.is_some_and(|budget| !budget.admit(&fetched)) {
            meter.forget();
            return Ok(None);
        }
        Ok(Some(RpbGetResp {
            content: contents(fetched.metered(meter)),
            vclock: Some(vclock),
            unchanged: None,
        }))
    }

    /// Writes an object. The response omits contents that do not fit into the `budget` of a batch.
    pub(super) async fn put_within(
        &self,
        who: &Principal,
        request: RpbPutReq,
        budget: Option<&ResponseBudget>,
        bulk: bool,
    ) -> Result<RpbPutResp, RiakError> {
        if request.asis == Some(true) {
            // It would let a client write a causal history that the store has not issued.
            return Err(RiakError::coded(ErrorCode::Unsupported, "asis is not supported by this server"));
        }
        let (head, generated) = (request.return_head == Some(true), request.key.is_none());
        let asked = Put {
            bucket: bucket(request.r#type, request.bucket).map_err(Error::from)?,
            key: request.key,
            writes: RawWriteQuorums {
                w: request.w,
                pw: request.pw,
                dw: request.dw,
                node_confirms: request.node_confirms,
                n_val: request.n_val,
                sloppy_quorum: request.sloppy_quorum,
                timeout: timeout(request.timeout),
            },
            options: PutOptions {
                context: context(request.vclock.as_deref())?,
                condition: condition(request.if_none_match, request.if_not_modified),
                return_body: head || request.return_body == Some(true),
                ttl: request.ttl_s.map(Duration::from_secs),
                request_id: request.request_id.map(request_id).transpose()?,
                ..PutOptions::default()
            },
            content: content_of(request.content),
            bulk,
        };
        let (stored, meter) = self.server.ask(who, asked).await?;
        let mut response = RpbPutResp { key: generated.then_some(stored.key), ..RpbPutResp::default() };
        if let Some(mut fetched) = stored.object {
            if head {
                fetched.siblings.iter_mut().for_each(|sibling| sibling.content.value = Vec::new());
            }
            response.vclock = Some(fetched.context.to_bytes());
            if budget.is_none_or(|budget| budget.admit(&fetched)) {
                response.content = contents(fetched.metered(meter));
            }
        }
        Ok(response)
    }

    /// Reads a CRDT, or a legacy counter of Riak 1.4.
    async fn read(&self, who: &Principal, request: DtFetchReq) -> Result<DtFetchResp, Error> {
        let with_context = request.include_context();
        let asked = Fetch {
            bucket: bucket(Some(request.r#type), request.bucket)?,
            key: request.key,
            reads: RawReadQuorums {
                r: request.r,
                pr: request.pr,
                node_confirms: request.node_confirms,
                n_val: request.n_val,
                basic_quorum: request.basic_quorum,
                notfound_ok: request.notfound_ok,
                sloppy_quorum: request.sloppy_quorum,
                timeout: timeout(request.timeout),
            },
        };
        let (kind, fetched) = self.server.call(who, asked).await?;
        Ok(data_types::fetched(kind, fetched, with_context))
    }

    /// Updates a CRDT, or increments a legacy counter of Riak 1.4.
    async fn change(&self, who: &Principal, request: DtUpdateReq) -> Result<DtUpdateResp, Error> {
        let (with_context, return_value) = (request.include_context(), request.return_body());
        let asked = Update {
            change: data_types::change(request.op)?,
            bucket: bucket(Some(request.r#type), request.bucket)?,
            key: request.key,
            context: data_types::context_of(request.context.as_deref())?,
            return_value,
            writes: RawWriteQuorums {
                w: request.w,
                pw: request.pw,
                dw: request.dw,
                node_confirms: request.node_confirms,
                n_val: request.n_val,
                sloppy_quorum: request.sloppy_quorum,
                timeout: timeout(request.timeout),
            },
        };
        Ok(data_types::updated(self.server.call(who, asked).await?, with_context))
    }
}

impl PbService for KvService {
    fn server_info(&self) -> RpbGetServerInfoResp {
        RpbGetServerInfoResp {
            node: Some(self.node.clone()),
            server_version: Some(Bytes::from_static(SERVER_VERSION)),
        }
    }

    fn impairment(&self) -> Option<&'static str> {
        let cluster = &self.server.node().cluster;
        self.impairment.get(cluster, cluster.env().now())
    }

    fn member_faults(&self) -> Option<String> {
        crate::impairment::member_faults(&self.server.node().cluster)
    }

    async fn get(&self, who: &Principal, request: RpbGetReq) -> Result<RpbGetResp, RiakError> {
        self.get_within(who, request, None).await?.ok_or(RiakError::TooLarge)
    }

    fn put(
        &self,
        who: &Principal,
        request: RpbPutReq,
    ) -> impl Future<Output = Result<RpbPutResp, RiakError>> + Send {
        self.put_within(who, request, None, false)
    }

    async fn batch(&self, who: &Principal, request: RondelBatchReq) -> Result<RondelBatchResp, RiakError> {
        Ok(super::batch::run(self, who, request).await)
    }

    async fn range(&self, who: &Principal, request: RondelRangeReq) -> Result<RondelRangeResp, RiakError> {
        Ok(super::range::read(&self.server, who, request).await?)
    }

    async fn transact(
        &self,
        who: &Principal,
        request: RondelTransactionReq,
    ) -> Result<RondelTransactionResp, RiakError> {
        Ok(super::transaction::run(&self.server, who, request).await?)
    }

    async fn manage_feed(
        &self,
        who: &Principal,
        request: RondelFeedReq,
    ) -> Result<RondelFeedResp, RiakError> {
        feeds::manage(&self.server, who, request).await.map_err(of_list)
    }

    async fn poll_feed(&self, who: &Principal, request: RondelPollReq) -> Result<RondelPollResp, RiakError> {
        feeds::poll(&self.server, who, request).await.map_err(of_list)
    }

    async fn delete(&self, who: &Principal, request: RpbDelReq) -> Result<(), RiakError> {
        let (n_val, sloppy_quorum, timeout) =
            (request.n_val, request.sloppy_quorum, timeout(request.timeout));
        let asked = Delete {
            bucket: bucket(request.r#type, request.bucket).map_err(Error::from)?,
            key: request.key,
            vclock: request.vclock,
            rw: request.rw,
            reads: RawReadQuorums {
                r: request.r,
                pr: request.pr,
                n_val,
                sloppy_quorum,
                timeout,
                ..RawReadQuorums::default()
            },
            writes: RawWriteQuorums {
                w: request.w,
                pw: request.pw,
                dw: request.dw,
                n_val,
                sloppy_quorum,
                timeout,
                ..RawWriteQuorums::default()
            },
        };
        // Deleting what is not there succeeds, as in Riak.
        self.server.call(who, asked).await?;
        Ok(())
    }

    async fn fetch(&self, who: &Principal, request: DtFetchReq) -> Result<DtFetchResp, RiakError> {
        Ok(self.read(who, request).await?)
    }

    async fn update(&self, who: &Principal, request: DtUpdateReq) -> Result<DtUpdateResp, RiakError> {
        Ok(self.change(who, request).await?)
    }

    async fn counter(
        &self,
        who: &Principal,
        request: RpbCounterGetReq,
    ) -> Result<RpbCounterGetResp, RiakError> {
        let RpbCounterGetReq { bucket, key, r, pr, basic_quorum, notfound_ok, node_confirms } = request;
        let request = DtFetchReq {
            r#type: default_type(),
            bucket,
            key,
            r,
            pr,
            basic_quorum,
            notfound_ok,
            node_confirms,
            ..DtFetchReq::default()
        };
        let value = self.read(who, request).await?.value;
        Ok(RpbCounterGetResp { value: value.and_then(|value| value.counter_value) })
    }

    async fn count(
        &self,
        who: &Principal,
        request: RpbCounterUpdateReq,
    ) -> Result<RpbCounterUpdateResp, RiakError> {
        let RpbCounterUpdateReq { bucket, key, amount, w, dw, pw, returnvalue, node_confirms } = request;
        let op = DtOp { counter_op: Some(CounterOp { increment: Some(amount) }), ..DtOp::default() };
        let request = DtUpdateReq {
            r#type: default_type(),
            bucket,
            key: Some(key),
            op,
            w,
            dw,
            pw,
            return_body: returnvalue,
            node_confirms,
            ..DtUpdateReq::default()
        };
        Ok(RpbCounterUpdateResp { value: self.change(who, request).await?.counter_value })
    }

    fn map_reduce(
        &self,
        who: &Principal,
        request: RpbMapRedReq,
    ) -> impl Stream<Item = Result<RpbMapRedResp, RiakError>> + Send {
        super::map_reduce::run(self.server.clone(), who.clone(), request)
    }

    fn list_keys(
        &self,
        who: &Principal,
        request: RpbListKeysReq,
    ) -> impl Stream<Item = Result<Vec<Bytes>, RiakError>> + Send {
        let (server, who) = (self.server.clone(), who.clone());
        let keys = parts(async move {
            let bucket = bucket(request.r#type, request.bucket)?;
            server.call(&who, Keys { bucket, timeout: timeout(request.timeout) }).await
        });
        keys.map(|batch| batch.map_err(of_list))
    }

    fn list_buckets(
        &self,
        who: &Principal,
        request: RpbListBucketsReq,
    ) -> impl Stream<Item = Result<Vec<Bytes>, RiakError>> + Send {
        let (server, who) = (self.server.clone(), who.clone());
        let buckets = parts(async move {
            let kind = request.r#type.unwrap_or_else(default_type);
            server.call(&who, Buckets { kind, timeout: timeout(request.timeout) }).await
        });
        buckets.map(|batch| batch.map_err(of_list))
    }

    async fn bucket_props(
        &self,
        who: &Principal,
        request: RpbGetBucketReq,
    ) -> Result<RpbBucketProps, RiakError> {
        let bucket = bucket(request.r#type, request.bucket).map_err(Error::from)?;
        let props = self.server.call(who, BucketProps { bucket }).await.map_err(of_list)?;
        Ok(props::told(&props))
    }

    async fn type_props(
        &self,
        who: &Principal,
        request: RpbGetBucketTypeReq,
    ) -> Result<RpbBucketProps, RiakError> {
        let props = self.server.call(who, TypeProps { kind: request.r#type }).await.map_err(of_props)?;
        Ok(props::told(&props))
    }

    async fn set_bucket_props(&self, who: &Principal, request: RpbSetBucketReq) -> Result<(), RiakError> {
        let bucket = bucket(request.r#type, request.bucket).map_err(Error::from)?;
        let asked = SetBucketProps { bucket, change: props::meant(&request.props)? };
        self.server.call(who, asked).await.map_err(of_list)
    }

    async fn reset_bucket_props(&self, who: &Principal, request: RpbResetBucketReq) -> Result<(), RiakError> {
        let bucket = bucket(request.r#type, request.bucket).map_err(Error::from)?;
        self.server.call(who, ResetBucketProps { bucket }).await.map_err(of_props)
    }

    async fn set_type_props(&self, who: &Principal, request: RpbSetBucketTypeReq) -> Result<(), RiakError> {
        let asked = SetTypeProps { kind: request.r#type, change: props::meant(&request.props)? };
        self.server.call(who, asked).await.map_err(of_props)
    }

    fn index(
        &self,
        who: &Principal,
        request: RpbIndexReq,
    ) -> impl Stream<Item = Result<RpbIndexResp, RiakError>> + Send {
        super::index::query(&self.server, who, request)
    }

    fn objects(
        &self,
        who: &Principal,
        request: RpbCSBucketReq,
    ) -> impl Stream<Item = Result<RpbCSBucketResp, RiakError>> + Send {
        super::objects::objects(&self.server, who, request)
    }

    async fn search(
        &self,
        who: &Principal,
        request: RpbSearchQueryReq,
    ) -> Result<RpbSearchQueryResp, RiakError> {
        Ok(search::query(&self.server, who, request).await?)
    }

    async fn search_indexes(
        &self,
        who: &Principal,
        request: RpbYokozunaIndexGetReq,
    ) -> Result<RpbYokozunaIndexGetResp, RiakError> {
        Ok(search::indexes(&self.server, who, request).await?)
    }

    async fn create_search_index(
        &self,
        who: &Principal,
        request: RpbYokozunaIndexPutReq,
    ) -> Result<(), RiakError> {
        Ok(search::create_index(&self.server, who, request).await?)
    }

    async fn delete_search_index(
        &self,
        who: &Principal,
        request: RpbYokozunaIndexDeleteReq,
    ) -> Result<(), RiakError> {
        Ok(search::delete_index(&self.server, who, request).await?)
    }

    async fn search_schema(
        &self,
        who: &Principal,
        request: RpbYokozunaSchemaGetReq,
    ) -> Result<RpbYokozunaSchemaGetResp, RiakError> {
        Ok(search::schema(&self.server, who, request).await?)
    }

    async fn put_search_schema(
        &self,
        who: &Principal,
        request: RpbYokozunaSchemaPutReq,
    ) -> Result<(), RiakError> {
        Ok(search::put_schema(&self.server, who, request).await?)
    }

    async fn preflist(
        &self,
        who: &Principal,
        request: RpbGetBucketKeyPreflistReq,
    ) -> Result<Vec<RpbBucketKeyPreflistItem>, RiakError> {
        let bucket = bucket(request.r#type, request.bucket).map_err(Error::from)?;
        let slots = self.server.call(who, Preflist { bucket, key: request.key }).await?;
        let item = |slot: ServedSlot| RpbBucketKeyPreflistItem {
            partition: slot.partition.into(),
            node: slot.name.into(),
            primary: slot.is_owner,
        };
        Ok(slots.into_iter().map(item).collect())
    }

    async fn ring(&self, who: &Principal, request: RondelRingReq) -> Result<RondelRingResp, RiakError> {
        if request.lineage_only {
            return Ok(self.server.call(who, RingLineage).await?);
        }
        Ok(self.server.call(who, Ring { known_hash: request.known_hash }).await?)
    }
}

fn condition(if_none_match: Option<bool>, if_not_modified: Option<bool>) -> Condition {
    match (if_none_match, if_not_modified) {
        (Some(true), _) => Condition::Absent,
        (_, Some(true)) => Condition::Unchanged,
        _ => Condition::Always,
    }
}

pub(super) fn request_id(bytes: Bytes) -> Result<RequestId, RiakError> {
    let bytes = <[u8; 16]>::try_from(&bytes[..]);
    let id = bytes.map_err(|_| RiakError::invalid("request_id is not 16 bytes"))?;
    Ok(RequestId(u128::from_le_bytes(id)))
}
