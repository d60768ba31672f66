//! The operations with fixed answers, which SDKs and Terraform call on their own.

use crate::{
    context::{ApiContext, TableAccess},
    error::ApiError,
    reader::{Fields, read_request},
};
use serde_json::{Value, json};

pub(crate) async fn describe_continuous_backups(cx: &ApiContext, body: &Value) -> Result<Value, ApiError> {
    let name = read_request(body, Fields::table_name)?;
    cx.table(name, &[TableAccess::Describe]).await.map_err(|error| match error.kind {
        "ResourceNotFoundException" => {
            ApiError::new("TableNotFoundException", format!("Table not found: {name}"))
        }
        _ => error,
    })?;

    Ok(json!({ "ContinuousBackupsDescription": {
        "ContinuousBackupsStatus": "DISABLED",
        "PointInTimeRecoveryDescription": { "PointInTimeRecoveryStatus": "DISABLED" },
    } }))
}

pub(crate) async fn describe_endpoints(cx: &ApiContext, body: &Value) -> Result<Value, ApiError> {
    read_request(body, |_| ())?;
    Ok(json!({ "Endpoints": [{ "Address": cx.host(), "CachePeriodInMinutes": 1440 }] }))
}

/// Returns Amazon's default limits, which nothing enforces here.
pub(crate) async fn describe_limits(_: &ApiContext, body: &Value) -> Result<Value, ApiError> {
    read_request(body, |_| ())?;
    Ok(json!({
        "AccountMaxReadCapacityUnits": 80_000,
        "AccountMaxWriteCapacityUnits": 80_000,
        "TableMaxReadCapacityUnits": 40_000,
        "TableMaxWriteCapacityUnits": 40_000,
    }))
}
