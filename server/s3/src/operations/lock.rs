//! Object lock: a bucket's configuration, and the retention and legal hold of a version.
//!
//! These operations only parse and authorize. The store enforces a lock, in the change that would break it.

use super::{
    Operations, Reply, dto,
    scope::{Found, Scope},
};
use crate::{
    error::{custom, to_s3},
    gate::{Action, Resource},
    policy::{Context, Key},
};
use http::StatusCode;
use rondel_s3::{Bucket, DefaultRetention, Lock, Period, Retention, RetentionMode, Versioning};
use s3s::{
    S3Error, S3Request, S3Response, S3Result,
    dto::{
        GetObjectLegalHoldInput, GetObjectLegalHoldOutput, GetObjectLockConfigurationInput,
        GetObjectLockConfigurationOutput, GetObjectRetentionInput, GetObjectRetentionOutput,
        ObjectLockConfiguration, ObjectLockEnabled, ObjectLockLegalHold, ObjectLockRetention, ObjectLockRule,
        PutObjectLegalHoldInput, PutObjectLegalHoldOutput, PutObjectLockConfigurationInput,
        PutObjectLockConfigurationOutput, PutObjectRetentionInput, PutObjectRetentionOutput, Timestamp,
        TimestampFormat,
    },
    s3_error,
};
use serde_json::json;
use time::OffsetDateTime;

const MODE: &str = "x-amz-object-lock-mode";
const UNTIL: &str = "x-amz-object-lock-retain-until-date";
const LEGAL_HOLD: &str = "x-amz-object-lock-legal-hold";
/// Amazon's limit for a default retention.
const YEARS_MAX: u32 = 100;
/// The end of the year 9999, after which a response could not name the date.
const UNTIL_MS_MAX: u64 = 253_402_300_799_999;
const DAY_MS: u64 = 86_400_000;

pub(super) async fn get_object_lock_configuration(
    operations: &Operations,
    request: S3Request<GetObjectLockConfigurationInput>,
) -> Reply<GetObjectLockConfigurationOutput> {
    let action = Action::GetBucketObjectLockConfiguration;
    let settings = operations.authorized(&request, &request.input.bucket, action).await?.bucket.settings();
    if !settings.has_object_lock {
        return Err(s3_error!(ObjectLockConfigurationNotFoundError, "the bucket has no object lock"));
    }

    let rule = settings.default_retention.map(|DefaultRetention { mode, period }| {
        let (days, years) = match period {
            Period::Days(days) => (days.try_into().ok(), None),
            Period::Years(years) => (None, years.try_into().ok()),
        };
        let mode = Some(mode_name(mode).to_owned().into());
        ObjectLockRule { default_retention: Some(s3s::dto::DefaultRetention { days, mode, years }) }
    });
    let object_lock_enabled = Some(ObjectLockEnabled::from_static(ObjectLockEnabled::ENABLED));
    let object_lock_configuration = Some(ObjectLockConfiguration { object_lock_enabled, rule });
    Ok(S3Response::new(GetObjectLockConfigurationOutput { object_lock_configuration }))
}

pub(super) async fn put_object_lock_configuration(
    operations: &Operations,
    request: S3Request<PutObjectLockConfigurationInput>,
) -> Reply<PutObjectLockConfigurationOutput> {
    let action = Action::PutBucketObjectLockConfiguration;
    let mut scope = operations.scope(&request, &request.input.bucket).await?;
    let parsed = parse_configuration(request.input.object_lock_configuration.clone().unwrap_or_default());
    if let Ok(Some(default)) = parsed {
        scope.context().set_retention(mode_name(default.mode), default.period.days());
    }
    scope.authorize(action, Resource::Bucket)?;

    let default_retention = parsed?;
    if scope.bucket.versioning != Versioning::Enabled {
        return Err(s3_error!(InvalidBucketState, "object lock needs versioning: enable that first"));
    }
    if let Some(default) = default_retention {
        operations.store.check_retention_days(default.period.days()).map_err(to_s3)?;
        // The empty key matches the statements for all objects. Each write checks those for its own key.
        scope.check_default_retention("", default)?;
    }

    let change = |bucket: &mut Bucket| {
        bucket.change_settings(|settings| {
            settings.has_object_lock = true;
            settings.default_retention = default_retention;
        });
    };
    scope.update_bucket(action, change).await?;
    Ok(S3Response::new(PutObjectLockConfigurationOutput::default()))
}

pub(super) async fn get_object_retention(
    operations: &Operations,
    request: S3Request<GetObjectRetentionInput>,
) -> Reply<GetObjectRetentionOutput> {
    let GetObjectRetentionInput { bucket, key, version_id, .. } = &request.input;
    let scope = operations.scope(&request, bucket).await?;
    let found = scope.find([Action::GetObjectRetention; 2], key, version_id.as_deref()).await?;
    require_object_lock(&scope.bucket)?;

    let Some(retention) = found.version().state().lock.retention else {
        return Err(s3_error!(NoSuchObjectLockConfiguration, "the version has no retention"));
    };
    let retention = Some(ObjectLockRetention {
        mode: Some(mode_name(retention.mode).to_owned().into()),
        retain_until_date: Some(end_of(retention)?),
    });
    Ok(S3Response::new(GetObjectRetentionOutput { retention }))
}

pub(super) async fn put_object_retention(
    operations: &Operations,
    request: S3Request<PutObjectRetentionInput>,
) -> Reply<PutObjectRetentionOutput> {
    let PutObjectRetentionInput { bucket, key, version_id, retention, .. } = &request.input;
    let mut scope = operations.scope(&request, bucket).await?;
    let ObjectLockRetention { mode, retain_until_date } = retention.clone().unwrap_or_default();
    let mode = mode.as_ref().map(|mode| mode.as_str());
    let retention = parse_retention(operations, scope.context(), mode, retain_until_date, malformed)?;
    if retention.is_some_and(|retention| has_ended(operations, retention)) {
        return Err(invalid("the retention's date must be in the future"));
    }

    let id = scope.authorize_change([Action::PutObjectRetention; 2], key, version_id.as_deref()).await?;
    require_object_lock(&scope.bucket)?;
    let bypasses = request.input.bypass_governance_retention == Some(true);
    let store = if bypasses { scope.bypassing_store(key)? } else { scope.store() };

    let changed = store.set_retention(&scope.bucket, key, id, retention).await;
    let version = changed.as_ref().ok().or(id.as_ref()).map(ToString::to_string);
    let details = json!({ "version": version, "retention": retention, "bypass": bypasses });
    scope.audit_object(Action::PutObjectRetention, key, details, changed.is_ok());
    changed.map_err(to_s3)?;
    Ok(S3Response::new(PutObjectRetentionOutput::default()))
}

pub(super) async fn get_object_legal_hold(
    operations: &Operations,
    request: S3Request<GetObjectLegalHoldInput>,
) -> Reply<GetObjectLegalHoldOutput> {
    let GetObjectLegalHoldInput { bucket, key, version_id, .. } = &request.input;
    let scope = operations.scope(&request, bucket).await?;
    let found = scope.find([Action::GetObjectLegalHold; 2], key, version_id.as_deref()).await?;
    require_object_lock(&scope.bucket)?;

    let status = if found.version().state().lock.has_legal_hold { "ON" } else { "OFF" };
    let legal_hold = Some(ObjectLockLegalHold { status: Some(status.to_owned().into()) });
    Ok(S3Response::new(GetObjectLegalHoldOutput { legal_hold }))
}

pub(super) async fn put_object_legal_hold(
    operations: &Operations,
    request: S3Request<PutObjectLegalHoldInput>,
) -> Reply<PutObjectLegalHoldOutput> {
    let PutObjectLegalHoldInput { bucket, key, version_id, legal_hold, .. } = &request.input;
    let mut scope = operations.scope(&request, bucket).await?;
    let status = legal_hold.as_ref().and_then(|hold| hold.status.as_ref()).map_or("", |it| it.as_str());
    let is_on = parse_legal_hold(status).map_err(malformed)?;
    scope.context().add(Key::LegalHold, Some(status));

    let id = scope.authorize_change([Action::PutObjectLegalHold; 2], key, version_id.as_deref()).await?;
    require_object_lock(&scope.bucket)?;

    let changed = scope.store().set_legal_hold(&scope.bucket, key, id, is_on).await;
    let version = changed.as_ref().ok().or(id.as_ref()).map(ToString::to_string);
    let details = json!({ "version": version, "status": status });
    scope.audit_object(Action::PutObjectLegalHold, key, details, changed.is_ok());
    changed.map_err(to_s3)?;
    Ok(S3Response::new(PutObjectLegalHoldOutput::default()))
}

/// What a write asks for.
pub(super) struct RequestedLock {
    pub(super) lock: Lock,
    /// Whether the write has named a retention whose date has passed, which `lock` omits.
    pub(super) has_ended_retention: bool,
}

/// Adds a warning to the response of a write whose retention has had no effect.
pub(super) fn with_warning<T>(mut response: S3Response<T>, has_ended_retention: bool) -> S3Response<T> {
    if has_ended_retention {
        let warning = "the retention was not applied, because its date has passed";
        response.headers.insert("rondel-warning", http::HeaderValue::from_static(warning));
    }
    response
}

/// Returns the lock that a write asks for, and adds it to the request's context.
pub(super) fn requested<T>(
    operations: &Operations,
    request: &S3Request<T>,
    context: &mut Context,
) -> S3Result<RequestedLock> {
    let until = dto::field(request, UNTIL)?.map(|text| Timestamp::parse(TimestampFormat::DateTime, text));
    let until = until.transpose().map_err(|_| invalid("the retention's date must follow RFC 3339"))?;
    let retention = parse_retention(operations, context, dto::field(request, MODE)?, until, invalid)?;
    // Tools that copy a bucket send each object's retention. One that has ended protects nothing, and counts as none.
    let has_ended_retention = retention.is_some_and(|retention| has_ended(operations, retention));
    let retention = retention.filter(|_| !has_ended_retention);

    let status = dto::field(request, LEGAL_HOLD)?;
    context.add(Key::LegalHold, status);
    let has_legal_hold = status.map_or(Ok(false), parse_legal_hold).map_err(invalid)?;
    Ok(RequestedLock { lock: Lock { retention, has_legal_hold }, has_ended_retention })
}

/// Returns the headers that describe a version's lock, as far as the caller may read it.
pub(super) fn headers(
    scope: &Scope<'_>,
    key: &str,
    found: &Found,
) -> S3Result<[(&'static str, Option<String>); 3]> {
    let lock = found.version().state().lock;
    let may = |action| scope.on_version(found).allows_key(action, key);
    let retention = lock.retention.filter(|_| may(Action::GetObjectRetention));
    let until = retention.map(|it| dto::format_time(&end_of(it)?, TimestampFormat::DateTime)).transpose()?;

    Ok([
        (MODE, retention.map(|it| mode_name(it.mode).to_owned())),
        (UNTIL, until),
        (LEGAL_HOLD, (lock.has_legal_hold && may(Action::GetObjectLegalHold)).then(|| "ON".to_owned())),
    ])
}

pub(super) fn require_object_lock(bucket: &Bucket) -> S3Result<()> {
    if !bucket.settings().has_object_lock {
        return Err(s3_error!(InvalidRequest, "the bucket has no object lock configuration"));
    }
    Ok(())
}

/// Shows a retention to the conditions of a policy.
pub(super) fn add_retention(operations: &Operations, context: &mut Context, retention: Retention) {
    let days = retention.until_ms.saturating_sub(operations.env.unix_ms()).div_ceil(DAY_MS);
    context.set_retention(mode_name(retention.mode), days);
}

fn parse_configuration(configuration: ObjectLockConfiguration) -> S3Result<Option<DefaultRetention>> {
    if configuration.object_lock_enabled.is_none_or(|it| it.as_str() != ObjectLockEnabled::ENABLED) {
        return Err(malformed("ObjectLockEnabled must be Enabled"));
    }
    configuration.rule.map(parse_rule).transpose()
}

fn parse_rule(rule: ObjectLockRule) -> S3Result<DefaultRetention> {
    let default = rule.default_retention.unwrap_or_default();
    let mode = parse_mode(default.mode.as_ref().map_or("", |mode| mode.as_str())).map_err(malformed)?;
    let bounded = |count: i32, max: u32| {
        u32::try_from(count).ok().filter(|count| (1..=max).contains(count)).ok_or_else(|| {
            let message = format!("a default retention lasts from 1 day to {YEARS_MAX} years");
            custom("InvalidRetentionPeriod", StatusCode::BAD_REQUEST, message)
        })
    };

    let period = match (default.days, default.years) {
        (Some(days), None) => Period::Days(bounded(days, YEARS_MAX * 365)?),
        (None, Some(years)) => Period::Years(bounded(years, YEARS_MAX)?),
        _ => return Err(malformed("a default retention needs either Days or Years")),
    };
    Ok(DefaultRetention { mode, period })
}

/// Parses a retention, and adds it to the request's context. `syntax_error` differs between headers and XML.
fn parse_retention(
    operations: &Operations,
    context: &mut Context,
    mode: Option<&str>,
    until: Option<Timestamp>,
    syntax_error: fn(&str) -> S3Error,
) -> S3Result<Option<Retention>> {
    let (mode, until) = match (mode, until) {
        (None, None) => return Ok(None),
        (Some(mode), Some(until)) => (parse_mode(mode).map_err(syntax_error)?, OffsetDateTime::from(until)),
        _ => return Err(syntax_error("a retention needs both a mode and a date")),
    };

    let until_ms = u64::try_from(until.unix_timestamp_nanos() / 1_000_000).unwrap_or(0);
    if until_ms > UNTIL_MS_MAX {
        return Err(invalid("the retention's date must be before the year 10000"));
    }

    let retention = Retention { mode, until_ms };
    add_retention(operations, context, retention);
    Ok(Some(retention))
}

fn has_ended(operations: &Operations, retention: Retention) -> bool {
    retention.until_ms <= operations.env.unix_ms()
}

fn parse_mode(name: &str) -> Result<RetentionMode, &'static str> {
    let mut modes = [RetentionMode::Governance, RetentionMode::Compliance].into_iter();
    modes.find(|mode| mode_name(*mode) == name).ok_or("the retention's mode must be GOVERNANCE or COMPLIANCE")
}

pub(super) fn mode_name(mode: RetentionMode) -> &'static str {
    match mode {
        RetentionMode::Governance => "GOVERNANCE",
        RetentionMode::Compliance => "COMPLIANCE",
    }
}

fn parse_legal_hold(status: &str) -> Result<bool, &'static str> {
    matches!(status, "ON" | "OFF").then_some(status == "ON").ok_or("a legal hold must be ON or OFF")
}

/// Keeps the milliseconds, so that a client that sends the date back does not shorten the retention.
fn end_of(retention: Retention) -> S3Result<Timestamp> {
    dto::precise_timestamp(retention.until_ms.min(UNTIL_MS_MAX))
}

fn malformed(reason: &str) -> S3Error {
    s3_error!(MalformedXML, "{reason}")
}

fn invalid(reason: &str) -> S3Error {
    s3_error!(InvalidArgument, "{reason}")
}
