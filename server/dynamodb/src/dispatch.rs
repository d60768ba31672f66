//! The table of operations, and the path of an authenticated request: admission, its turn, its operation and the audit log.

use crate::{
    context::{ACCESS_DENIED, ApiContext, Caller, resource, target_named},
    error::ApiError,
    operations,
};
use futures_util::future::BoxFuture;
use rondel_buckets::Bucket;
use rondel_dynamodb::TableStore;
use rondel_server::{
    admission::{AdmissionError, RequestKind},
    gateway::Gateway,
    interfaces::ListenerContext,
};
use serde_json::{Value, json};
use std::sync::Arc;

pub(crate) const THROTTLING: &str = "ThrottlingException";
/// A longer request is cut in the audit log, which bounds the log's queue.
const AUDITED_BYTES_MAX: usize = 32 << 10;

/// DynamoDB's operations on a node, without HTTP and signatures.
pub(crate) struct TableApi {
    pub(crate) gateway: Gateway,
    store: TableStore,
}

impl TableApi {
    /// Returns the API of a node. Its operations fail until tables are enabled.
    pub(crate) fn new(context: &ListenerContext<'_>, store: TableStore) -> Self {
        Self { gateway: Gateway::from_context(context), store }
    }

    /// Counts a request against its user's rate limits. It is billed when the context is dropped.
    pub(crate) fn admit(&self, caller: Caller, body: &Value) -> Result<ApiContext, ApiError> {
        let account = self.store.account()?;
        let caller = Arc::new(caller);

        let request =
            self.gateway.admit_request(&caller.who, resource(sole_table(body).as_ref()), caller.clone());
        let request = request.map_err(|limit| ApiError::new(THROTTLING, limit.to_string()))?;
        Ok(ApiContext { store: self.store.clone(), account, caller, request })
    }
}

pub(crate) struct Operation {
    pub(crate) name: &'static str,
    class: OperationClass,
    handler: for<'a> fn(&'a ApiContext, &'a Value) -> BoxFuture<'a, Result<Value, ApiError>>,
}

#[derive(PartialEq)]
enum OperationClass {
    Get,
    BatchGet,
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

    pub(crate) async fn run(&self, cx: &ApiContext, body: &Value) -> Result<Value, ApiError> {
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
        let response = work.await;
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
            OperationClass::Get | OperationClass::BatchGet => RequestKind::Read,
            OperationClass::Write => RequestKind::Write,
            OperationClass::Page => RequestKind::List,
            OperationClass::TransactGet | OperationClass::TransactWrite => RequestKind::Transaction,
            OperationClass::Describe | OperationClass::Administer => RequestKind::Other,
        }
    }

    /// Returns the memory to reserve for the result. Its size is unknown, so this only limits the concurrent large reads.
    pub(crate) fn result_bytes(&self) -> usize {
        match self.class {
            OperationClass::BatchGet | OperationClass::TransactGet => 4 << 20,
            OperationClass::Page => 1 << 20,
            _ => 0,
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
            handler: |cx, body| Box::pin(operations::$handler(cx, body)),
        }
    };
}

pub(crate) static OPERATIONS: &[Operation] = &[
    operation!("GetItem", get_item, Get),
    operation!("PutItem", put_item, Write),
    operation!("UpdateItem", update_item, Write),
    operation!("DeleteItem", delete_item, Write),
    operation!("BatchWriteItem", batch_write_item, Write),
    operation!("BatchGetItem", batch_get_item, BatchGet),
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
