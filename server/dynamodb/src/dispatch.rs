//! The table of operations, and the path of an authenticated request: admission, its turn, its operation and the audit log.

use crate::{
    context::{ACCESS_DENIED, ApiContext, Caller, resource, target_named},
    document::Document,
    error::ApiError,
    operations,
};
use futures_util::{TryFutureExt as _, future::BoxFuture};
use rondel_buckets::Bucket;
use rondel_core::node::NodeState;
use rondel_dynamodb::TableStore;
use rondel_server::{
    admission::{AdmissionError, ReadWindows, RequestKind},
    gateway::Gateway,
    interfaces::ListenerContext,
};
use serde_json::{Value, json};
use std::sync::{
    Arc,
    atomic::{AtomicBool, Ordering::Relaxed},
};

pub(crate) const THROTTLING: &str = "ThrottlingException";
/// A longer request is cut in the audit log, which bounds the log's queue.
const AUDITED_BYTES_MAX: usize = 32 << 10;

/// DynamoDB's operations on a node, without HTTP and signatures.
pub(crate) struct TableApi {
    pub(crate) gateway: Gateway,
    store: TableStore,
    /// Bounds the items that a user's requests hold at once.
    windows: ReadWindows,
}

impl TableApi {
    /// Returns the API of a node. Its operations fail until tables are enabled.
    pub(crate) fn new(context: &ListenerContext<'_>, store: TableStore) -> Self {
        let windows = ReadWindows::new(context.node.cluster.env());
        Self { gateway: Gateway::from_context(context), store, windows }
    }

    pub(crate) fn is_serving(&self) -> bool {
        self.store.is_enabled() && *self.store.cluster().state().borrow() == NodeState::Serving
    }

    /// Counts a request against its user's rate limits. It is billed when the context is dropped.
    pub(crate) fn admit(&self, caller: Caller) -> Result<ApiContext, ApiError> {
        let account = self.store.account()?;
        let caller = Arc::new(caller);

        let request = self.gateway.admit_request(&caller.who, resource(None), caller.clone());
        let request = request.map_err(|limit| ApiError::new(THROTTLING, limit.to_string()))?;
        Ok(ApiContext {
            store: self.store.clone(),
            account,
            caller,
            request,
            is_authorized: AtomicBool::new(false),
        })
    }

    /// Runs an operation once the user's window has room for as much as its recent requests of that kind have taken.
    pub(crate) async fn run(
        &self,
        operation: &Operation,
        cx: &mut ApiContext,
        body: &Value,
    ) -> Result<Document, ApiError> {
        let slot = match operation.class {
            OperationClass::Describe | OperationClass::Administer => None,
            _ => Some(self.windows.enter(&cx.caller.who, operation.name.as_bytes(), b"").await),
        };
        let response = operation.run(cx, body).await;

        let touched = usize::try_from(cx.request.touched_bytes()).unwrap_or(usize::MAX);
        slot.inspect(|slot| slot.observe(touched.saturating_add(response.as_ref().map_or(0, Document::len))));
        if cx.is_authorized.load(Relaxed) {
            cx.request.bill_under(resource(sole_table(body).as_ref()));
        }
        response
    }
}

pub(crate) struct Operation {
    pub(crate) name: &'static str,
    class: OperationClass,
    handler: for<'a> fn(&'a ApiContext, &'a Value) -> BoxFuture<'a, Result<Document, ApiError>>,
}

#[derive(PartialEq)]
enum OperationClass {
    Get,
    TransactGet,
    Page,
    Describe,
    Write,
    TransactWrite,
    Administer,
}

impl Operation {
    pub(crate) fn named(name: &str) -> Option<&'static Self> {
        OPERATIONS.iter().find(|operation| operation.name == name)
    }

    async fn run(&self, cx: &ApiContext, body: &Value) -> Result<Document, ApiError> {
        let _turn = cx.request.first_turn().await.map_err(ApiError::unavailable)?;
        let work = (self.handler)(cx, body);
        if !self.is_write() {
            return cx.request.run(work).await.map_err(|error| match error {
                AdmissionError::Denied(denied) => ApiError::new(ACCESS_DENIED, denied.to_string()),
                error => ApiError::unavailable(error),
            })?;
        }

        // A write never stops midway, so this is the last moment to notice that its key was deleted while it waited.
        cx.request.reauthorize().await.map_err(|denied| ApiError::new(ACCESS_DENIED, denied.to_string()))?;
        let response = cx.request.charge_rows(work).await;
        if self.class == OperationClass::Administer {
            audit_change(cx, body, response.as_ref().err());
        }
        response
    }

    pub(crate) fn is_write(&self) -> bool {
        matches!(
            self.class,
            OperationClass::Write | OperationClass::TransactWrite | OperationClass::Administer
        )
    }

    pub(crate) fn kind(&self) -> RequestKind {
        match self.class {
            OperationClass::Get => RequestKind::Read,
            OperationClass::Write => RequestKind::Write,
            OperationClass::Page => RequestKind::List,
            OperationClass::TransactGet | OperationClass::TransactWrite => RequestKind::Transaction,
            OperationClass::Describe | OperationClass::Administer => RequestKind::Other,
        }
    }
}

pub(crate) fn unknown_operation(name: &str) -> ApiError {
    ApiError::new("UnknownOperationException", format!("Rondel does not support the operation '{name:.100}'"))
}

/// Audits a change of a table that has, or may have, taken effect. Authorization has audited any denial.
fn audit_change(cx: &ApiContext, body: &Value, error: Option<&ApiError>) {
    let result = match error {
        None => "ok",
        Some(error) if error.status >= 500 => "failed",
        Some(_) => return,
    };

    let text = body.to_string();
    let content = match text.len() {
        ..=AUDITED_BYTES_MAX => body.clone(),
        bytes => json!({ "truncated": text[..text.floor_char_boundary(AUDITED_BYTES_MAX)], "bytes": bytes }),
    };
    cx.caller.audit(sole_table(body).as_ref(), result, Some(content));
}

/// Returns the table under which a request is billed and audited, unless it names none or several.
fn sole_table(body: &Value) -> Option<Bucket> {
    let direct = ["TableName", "ResourceArn", "StreamArn", "ShardIterator"]
        .into_iter()
        .filter_map(|field| body[field].as_str());
    let of_batch = body["RequestItems"].as_object().into_iter().flatten().map(|(name, _)| name.as_str());
    let actions =
        body["TransactItems"].as_array().into_iter().flatten().filter_map(Value::as_object).flatten();
    let mut names =
        direct.chain(of_batch).chain(actions.filter_map(|(_, action)| action["TableName"].as_str()));

    let first = names.next()?;
    target_named(first).filter(|_| names.all(|name| name == first))
}

macro_rules! operation {
    ($name:literal, $handler:ident, $class:ident) => {
        Operation {
            name: $name,
            class: OperationClass::$class,
            handler: |cx, body| Box::pin(operations::$handler(cx, body).map_ok(Into::into)),
        }
    };
}

pub(crate) static OPERATIONS: &[Operation] = &[
    operation!("GetItem", get_item, Get),
    operation!("PutItem", put_item, Write),
    operation!("UpdateItem", update_item, Write),
    operation!("DeleteItem", delete_item, Write),
    operation!("BatchWriteItem", batch_write_item, Write),
    operation!("BatchGetItem", batch_get_item, Get),
    operation!("Query", query, Page),
    operation!("Scan", scan, Page),
    operation!("GetRecords", get_records, Page),
    operation!("TransactGetItems", transact_get_items, TransactGet),
    operation!("TransactWriteItems", transact_write_items, TransactWrite),
    operation!("CreateTable", create_table, Administer),
    operation!("UpdateTable", update_table, Administer),
    operation!("DeleteTable", delete_table, Administer),
    operation!("UpdateTimeToLive", update_time_to_live, Administer),
    operation!("TagResource", tag_resource, Administer),
    operation!("UntagResource", untag_resource, Administer),
    operation!("ListTables", list_tables, Describe),
    operation!("DescribeTable", describe_table, Describe),
    operation!("DescribeTimeToLive", describe_time_to_live, Describe),
    operation!("ListTagsOfResource", list_tags_of_resource, Describe),
    operation!("DescribeContinuousBackups", describe_continuous_backups, Describe),
    operation!("DescribeEndpoints", describe_endpoints, Describe),
    operation!("DescribeLimits", describe_limits, Describe),
    operation!("ListStreams", list_streams, Describe),
    operation!("DescribeStream", describe_stream, Describe),
    operation!("GetShardIterator", get_shard_iterator, Describe),
];
