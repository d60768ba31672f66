//! Reads and updates one CRDT.

use super::{Target, ValueReport};
use crate::{
    commands::kv::{ObjectNames, elsewhere, gave_up},
    failure::{Kind, failure, failure_of},
    output::{Output, message, one_line, visible},
};
use bytes::Bytes;
use rondel_client::{Client, Error, ErrorCode};
use rondel_proto::riak::messages::{DataType, DtFetchReq, DtFetchResp, DtOp, DtUpdateReq};

/// The subcommand for a data type.
fn command_of(data_type: DataType) -> &'static str {
    match data_type {
        DataType::Counter => "counter",
        DataType::Set => "set",
        DataType::Gset => "gset",
        DataType::Map => "map",
        DataType::Hll => "hll",
    }
}

/// The bucket type of a data type's commands, unless `--type` names another.
pub(super) fn standard_type(data_type: DataType) -> String {
    format!("{}s", command_of(data_type))
}

pub(super) struct CrdtHandle<'a> {
    target: &'a Target,
    object: ObjectNames,
    data_type: DataType,
    pub(super) bucket_type: String,
    pub(super) client: Client,
    output: Output,
}

impl<'a> CrdtHandle<'a> {
    pub(super) fn new(target: &'a Target, data_type: DataType, output: Output) -> anyhow::Result<Self> {
        Ok(Self {
            target,
            object: target.object.names()?,
            data_type,
            bucket_type: target.bucket_type.clone().unwrap_or_else(|| standard_type(data_type)),
            client: target.connection.client()?,
            output,
        })
    }

    pub(super) fn lacks(&self, part: &[u8]) -> anyhow::Error {
        let what = format!("`{}` is not in {}", visible(part), self.object.shown());
        failure_of(Kind::NotFound, what, "`get` shows what is there")
    }

    pub(super) async fn get(self) -> anyhow::Result<ValueReport> {
        let read = self.read().await?;
        Ok(ValueReport::read(&self.object, read))
    }

    /// Reads the CRDT, and fails if it is not found.
    pub(super) async fn read(&self) -> anyhow::Result<DtFetchResp> {
        let read = self.read_if_there().await?;
        if read.value.is_none() {
            return Err(self.not_found().await);
        }
        Ok(read)
    }

    pub(super) async fn not_found(&self) -> anyhow::Error {
        let place =
            elsewhere::of_key(&self.target.connection, &self.object, Some(&self.bucket_type), "get").await;
        let advice = place.unwrap_or_else(|| "check bucket, key and --type".into());
        failure_of(Kind::NotFound, format!("not found: {}", self.object.shown()), advice)
    }

    pub(super) async fn read_if_there(&self) -> anyhow::Result<DtFetchResp> {
        let request = DtFetchReq {
            bucket: self.object.bucket.clone(),
            key: self.object.key.clone(),
            r#type: self.bucket_type.clone().into(),
            timeout: self.target.connection.timeout_ms(),
            ..DtFetchReq::default()
        };
        let read: DtFetchResp = match self.client.call(&request).await {
            Err(error) if self.lacks_standard_type(&error) => return Ok(DtFetchResp::default()),
            read => read.map_err(|error| self.refusal(error))?,
        };

        match DataType::try_from(read.r#type) {
            Ok(held) if held != self.data_type => Err(failure(
                format!("the bucket type `{}` holds {}s", one_line(&self.bucket_type), command_of(held)),
                format!("use `rondel dt {}`, or choose another type with --type", command_of(held)),
            )),
            _ => Ok(read),
        }
    }

    pub(super) async fn update(self, op: DtOp, context: Option<Bytes>) -> anyhow::Result<ValueReport> {
        let request = DtUpdateReq {
            bucket: self.object.bucket.clone(),
            key: Some(self.object.key.clone()),
            r#type: self.bucket_type.clone().into(),
            context,
            op,
            return_body: Some(true),
            timeout: self.target.connection.timeout_ms(),
            ..DtUpdateReq::default()
        };
        let mut answer = self.client.call_once(&request).await;
        if answer.as_ref().is_err_and(|error| self.lacks_standard_type(error)) {
            self.target.connection.create_type(&self.bucket_type, self.output).await?;
            answer = self.client.call_once(&request).await;
        }

        match answer {
            Ok(answer) => Ok(ValueReport::updated(&self.object, &request.op, answer)),
            Err(error) if !error.is_unknown() => Err(self.refusal(error)),
            Err(error) => Err(failure_of(
                Kind::Unavailable,
                format!("the update may or may not have been applied: {}", message(&gave_up(error))),
                "read the value before you try again",
            )),
        }
    }

    fn lacks_standard_type(&self, error: &Error) -> bool {
        error.code() == Some(ErrorCode::UnknownBucketType)
            && self.bucket_type == standard_type(self.data_type)
    }

    fn refusal(&self, error: Error) -> anyhow::Error {
        if error.code() != Some(ErrorCode::UnknownBucketType) {
            return gave_up(error);
        }
        failure(
            format!("there is no active bucket type `{}`", one_line(&self.bucket_type)),
            format!(
                "`rondel bucket-type list` shows the types, and `rondel bucket-type create {} datatype={} --activate` creates this one",
                crate::output::shell_word(&self.bucket_type),
                command_of(self.data_type)
            ),
        )
    }
}
