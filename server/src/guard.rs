//! Authentication, authorization, auditing and quotas, shared by all listeners of a node.
//!
//! An HTTP request is authenticated by its header or by its connection's certificate. In permissive mode, a client with
//! a wrong password is served as a guest without backoff, since a program may have sent one for years. Reference:
//! riak_api_web_security.erl, which accepts no certificate.

mod deprecated;

use crate::{
    admission::{AdmissionMetrics, RequestContext, SlowLog},
    audit::{Audit, Event},
    ledger::Ledger,
    quotas::Quotas,
    shares::{Shares, Turn},
    tls::{Line, Tls, TlsFiles},
    usage::Usage,
};
use base64::{Engine as _, prelude::BASE64_STANDARD};
use deprecated::AttachedServices;
use ipnet::IpNet;
use metrics::{NoopRecorder, Recorder};
use rondel_access::{
    Access, ClientCertificate, Denied, INDEX_TYPE, LoginAttempt, LoginError, Month, On, Permission,
    Principal, Security,
};
use rondel_core::{Cluster, env::Env, request::RequestError};
use rondel_kv::{Bucket, PropsChange};
use rondel_mapreduce::names_script;
use std::{net::SocketAddr, sync::Arc};

/// The audit log truncates the user name of a failed login to this length. No valid name is longer.
const NOTED_CHARS_MAX: usize = 256;

/// Authenticates and authorizes the clients of a node. Cheap to clone.
#[derive(Clone)]
pub struct Guard(Arc<Inner>);

#[derive(Clone)]
struct Inner {
    env: Env,
    access: Option<Access>,
    shares: Shares,
    tls: Tls,
    audit: Option<Audit>,
    quotas: Quotas,
    ledger: Ledger,
    metrics: AdmissionMetrics,
    slow_log: SlowLog,
    /// The networks of proxies that terminate TLS.
    plain_from: Arc<[IpNet]>,
    attached: AttachedServices,
}

impl Guard {
    /// Returns a guard that checks clients against `access`. Clients in `plain_from` may log in without TLS.
    #[must_use]
    pub fn new(env: &Env, access: Access, tls: Tls, audit: Audit, plain_from: &[IpNet]) -> Self {
        Self::build(env, Some(access), tls, Some(audit), plain_from)
    }

    /// Returns a guard that allows everything, for programs without users.
    #[must_use]
    pub fn open(env: &Env) -> Self {
        let tls = Tls::new(env, TlsFiles::default(), vec!["localhost".to_owned()], &NoopRecorder);
        Self::build(env, None, tls, None, &[])
    }

    fn build(
        env: &Env,
        access: Option<Access>,
        tls: Tls,
        audit: Option<Audit>,
        plain_from: &[IpNet],
    ) -> Self {
        Self(Arc::new(Inner {
            env: env.clone(),
            shares: Shares::new(env),
            quotas: Quotas::new(env, access.clone()),
            access,
            tls,
            audit,
            ledger: Ledger::default(),
            metrics: AdmissionMetrics::new(&NoopRecorder),
            slow_log: SlowLog::default(),
            plain_from: plain_from.into(),
            attached: AttachedServices::default(),
        }))
    }

    fn with(mut self, change: impl FnOnce(&mut Inner)) -> Self {
        change(Arc::make_mut(&mut self.0));
        self
    }

    /// Counts the refusals of every listener that is opened with the returned guard.
    #[must_use]
    pub fn with_recorder(self, recorder: &dyn Recorder) -> Self {
        self.with(|inner| inner.metrics = AdmissionMetrics::new(recorder))
    }

    /// Enables the slow request log for every listener that is opened with the returned guard.
    #[must_use]
    pub fn with_slow_log(self, log: SlowLog) -> Self {
        self.with(|inner| inner.slow_log = log)
    }

    /// Returns the slow request log.
    #[must_use]
    pub fn slow_log(&self) -> &SlowLog {
        &self.0.slow_log
    }

    /// Checks that a client may attach the search index that a property change names, to a bucket or bucket type.
    ///
    /// # Errors
    /// [`Denied`].
    pub fn may_attach(&self, who: &Principal, change: &PropsChange, on: On<'_>) -> Result<(), Denied> {
        change.search_index().map_or(Ok(()), |index| self.may_attach_index(who, index, on))
    }

    /// A search shows the fields of every attached bucket, so the client must be allowed to read the bucket.
    pub(crate) fn may_attach_index(&self, who: &Principal, index: &str, on: On<'_>) -> Result<(), Denied> {
        let index = index_bucket(index);
        self.may_on(
            who,
            &[Permission::SearchAdmin],
            index.as_ref().map_or(On::Type(INDEX_TYPE), On::Bucket),
        )?;
        self.may_on(who, &[Permission::Get], on)
    }

    /// Counts a search that arrives through another listener than those for clients, for rate limits and billing.
    ///
    /// # Errors
    /// The user has exceeded a rate limit.
    #[deprecated(since = "0.1.4", note = "this does not bill the response; use `admit`")]
    pub fn admit_search(&self, who: &Principal, index: &str) -> Result<(), impl std::error::Error + use<>> {
        let index = index_bucket(index);
        let on = index.as_ref().map_or(On::Type(INDEX_TYPE), On::Bucket);
        RequestContext::new(self, who).with_permit(on, None).charged().map(drop)
    }

    /// Checks that a client may set the script hooks that a property change names. A post-commit script can write to
    /// any bucket, so the client must be allowed that too.
    ///
    /// # Errors
    /// [`Denied`].
    pub fn may_set_hooks(&self, who: &Principal, change: &PropsChange, on: On<'_>) -> Result<(), Denied> {
        if names_script(change, "postcommit") {
            self.may_on(who, &[Permission::MapReduce, Permission::Put, Permission::Delete], On::Cluster)?;
        }
        // A script can copy what it is given into an error or into another write.
        if names_script(change, "precommit") || names_script(change, "postcommit") {
            self.may_on(who, &[Permission::MapReduce, Permission::Get], on)?;
        }
        Ok(())
    }

    /// Returns the access control, or `None` for a guard that allows everything.
    #[must_use]
    pub fn access(&self) -> Option<&Access> {
        self.0.access.as_ref()
    }

    /// Returns the TLS state for client connections.
    #[must_use]
    pub fn tls(&self) -> &Tls {
        &self.0.tls
    }

    pub(crate) fn quotas(&self) -> &Quotas {
        &self.0.quotas
    }

    /// Starts the background tasks of usage accounting and quotas.
    pub(crate) fn watch(&self, cluster: &Cluster, usage: &Usage) {
        self.0.quotas.watch(usage.clone());
        if let Some(access) = &self.0.access {
            self.0.ledger.keep(cluster, access.bills(), usage.clone());
        }
    }

    pub(crate) fn env(&self) -> &Env {
        &self.0.env
    }

    pub(crate) fn ledger(&self) -> &Ledger {
        &self.0.ledger
    }

    pub(crate) fn metrics(&self) -> &AdmissionMetrics {
        &self.0.metrics
    }

    /// Returns a month's usage, by user and bucket.
    ///
    /// # Errors
    /// [`RequestError`].
    pub async fn usage_of(&self, month: Month) -> Result<Vec<rondel_access::Line>, RequestError> {
        self.0.ledger.lines_of(month).await
    }

    /// Flushes the usage counters. Call it before the node stops.
    pub async fn settle(&self) {
        self.0.ledger.write().await;
    }

    /// Waits for the client's turn in the fair queue. Requests wait only while the node is overloaded.
    pub(crate) async fn turn(&self, who: &Principal) -> Turn {
        self.0.shares.turn(who).await
    }

    /// Whether a client's requests wait so long for their turns that it should get no further ones.
    pub(crate) fn has_standing_queue(&self, who: &Principal) -> bool {
        self.0.shares.has_standing_queue(who)
    }

    /// Returns the security mode.
    pub(crate) fn security(&self) -> Security {
        self.0.access.as_ref().map_or(Security::Off, Access::security)
    }

    /// Returns the identity of a client that has not logged in.
    #[must_use]
    pub fn guest(&self, line: &Line, from: Option<SocketAddr>) -> Principal {
        Principal { from, is_private: line.is_tls() || self.allows_plain_login(from), login: None }
    }

    /// Whether a client at this address may log in without TLS.
    #[must_use]
    pub fn allows_plain_login(&self, from: Option<SocketAddr>) -> bool {
        from.is_some_and(|from| {
            self.0.plain_from.iter().any(|network| network.contains(&from.ip().to_canonical()))
        })
    }

    /// Whether a client has logged in, and that login has been revoked since.
    #[must_use]
    pub fn is_revoked(&self, who: &Principal) -> bool {
        self.0.access.as_ref().is_some_and(|access| access.is_revoked(who))
    }

    /// As [`authenticate_request`](Self::authenticate_request), with only the name in the client's certificate.
    ///
    /// # Errors
    /// [`LoginError`].
    #[deprecated(
        since = "0.1.3",
        note = "this ignores the revocation of certificates; use `authenticate_request`"
    )]
    pub async fn who(
        &self,
        guest: &Principal,
        certificate: Option<&str>,
        authorization: Option<&[u8]>,
    ) -> Result<Principal, LoginError> {
        self.authenticate_request(guest, certificate.map(ClientCertificate::named).as_ref(), authorization)
            .await
    }

    /// Authenticates an HTTP request by its `Authorization` header, or else by the certificate of its connection.
    ///
    /// # Errors
    /// [`LoginError`].
    pub async fn authenticate_request(
        &self,
        guest: &Principal,
        certificate: Option<&Arc<ClientCertificate>>,
        authorization: Option<&[u8]>,
    ) -> Result<Principal, LoginError> {
        let security = self.security();
        // A login does not count on a connection that could be overheard.
        if security == Security::Off || !guest.is_private || guest.login.is_some() {
            return Ok(guest.clone());
        }
        let is_open = security == Security::Open;
        let outcome = match (authorization.map(basic), certificate) {
            (Some(Some((name, password))), _) => {
                self.try_log_in(guest, &name, &password, certificate, !is_open).await
            }
            (Some(None), _) => Err(LoginError::Wrong),
            (None, Some(shown)) => self.try_log_in(guest, shown.user(), b"", certificate, !is_open).await,
            (None, None) => return Ok(guest.clone()),
        };
        match outcome {
            Err(LoginError::Wrong | LoginError::Busy) if is_open => Ok(guest.clone()),
            outcome => outcome,
        }
    }

    /// Checks that a client has authenticated, if the security mode requires that.
    ///
    /// # Errors
    /// [`Denied`].
    pub fn knows(&self, who: &Principal) -> Result<(), Denied> {
        self.0.access.as_ref().map_or(Ok(()), |access| access.knows(who))
    }

    /// Checks that a client has a permission on the cluster.
    ///
    /// # Errors
    /// [`Denied`].
    pub fn may(&self, who: &Principal, permission: Permission) -> Result<(), Denied> {
        self.may_on(who, &[permission], On::Cluster)
    }

    /// Checks that a client has all permissions in `needs` on a resource.
    ///
    /// # Errors
    /// [`Denied`].
    pub fn may_on(&self, who: &Principal, needs: &[Permission], on: On<'_>) -> Result<(), Denied> {
        let Some(access) = &self.0.access else { return Ok(()) };
        let outcome = access.may(who, needs, on);
        if let Err(denied) = &outcome {
            let what = match denied {
                Denied::Lacks { permission, .. } => permission.word(),
                Denied::NeedsTls | Denied::NeedsLogin => {
                    needs.first().map_or("", |permission| permission.word())
                }
            };
            self.note_denial(who, what, Some(on));
        }
        outcome
    }

    pub(crate) fn note_denial(&self, who: &Principal, what: &str, on: Option<On<'_>>) {
        self.note(&Event { who, what, on: on.map(|on| on.to_string()), result: "denied", more: None });
    }

    /// Whether events are audited now: there is an audit log, and security is enabled.
    #[must_use]
    pub fn is_audited(&self) -> bool {
        self.0.audit.is_some() && self.security() != Security::Off
    }

    /// Records an event in the audit log, if security is enabled.
    pub fn note(&self, event: &Event<'_>) {
        self.note_change(event, false);
    }

    /// Records a completed change, also if it only [was audited](Self::is_audited) when it began: the change itself may
    /// have disabled security.
    pub fn note_change(&self, event: &Event<'_>, was_audited: bool) {
        if event.result == "denied" {
            self.metrics().denied.increment(1);
        }
        if was_audited || self.is_audited() {
            self.audit(event);
        }
    }

    /// Records an event in the audit log, whatever the security mode. It changes no metric.
    pub fn audit(&self, event: &Event<'_>) {
        if let Some(audit) = &self.0.audit {
            audit.note(event);
        }
    }

    /// Whether the audit log has dropped an event within `period`.
    #[must_use]
    pub fn has_lost_audit_events_within(&self, period: std::time::Duration) -> bool {
        self.0.audit.as_ref().and_then(Audit::since_loss).is_some_and(|since| since < period)
    }

    /// Waits until the audit log has all events so far. Call it when the node has stopped serving.
    pub async fn flush_audit(&self) {
        if let Some(audit) = &self.0.audit {
            audit.flush().await;
        }
    }

    /// Logs a connection in as the user `name`, by its password or by the connection's certificate.
    ///
    /// # Errors
    /// [`LoginError`].
    pub async fn authenticate(
        &self,
        guest: &Principal,
        name: &str,
        password: &[u8],
        certificate: Option<&Arc<ClientCertificate>>,
    ) -> Result<Principal, LoginError> {
        self.try_log_in(guest, name, password, certificate, true).await
    }

    /// As [`authenticate`](Self::authenticate), with only the name in the client's certificate.
    ///
    /// # Errors
    /// [`LoginError`].
    #[deprecated(since = "0.1.3", note = "this ignores the revocation of certificates; use `authenticate`")]
    pub async fn log_in(
        &self,
        guest: &Principal,
        name: &str,
        password: &[u8],
        certificate: Option<&str>,
    ) -> Result<Principal, LoginError> {
        self.authenticate(guest, name, password, certificate.map(ClientCertificate::named).as_ref()).await
    }

    /// With `waits`, a login after wrong passwords waits out its backoff. Otherwise it is refused at once.
    async fn try_log_in(
        &self,
        guest: &Principal,
        name: &str,
        password: &[u8],
        certificate: Option<&Arc<ClientCertificate>>,
        waits: bool,
    ) -> Result<Principal, LoginError> {
        let (Some(access), Some(from)) = (&self.0.access, guest.from) else { return Err(LoginError::Wrong) };
        let mut attempt = LoginAttempt::new(name, password, from.ip().to_canonical());
        (attempt.certificate, attempt.waits) = (certificate, waits);
        let login = access.authenticate(attempt).await;
        let more = login.is_err().then(|| name.chars().take(NOTED_CHARS_MAX).collect::<String>().into());
        let who = Principal { login: login.as_ref().ok().cloned(), ..guest.clone() };
        let result = if login.is_ok() { "ok" } else { "denied" };
        self.note(&Event { who: &who, what: "login", on: None, result, more });
        login.map(|_| who)
    }
}

/// Returns the bucket on which permissions for an index are granted, or `None` for a name that no bucket can have.
fn index_bucket(index: &str) -> Option<Bucket> {
    Bucket::typed(INDEX_TYPE, index.to_owned()).ok()
}

/// Parses the user name and password of a `Basic` authorization header.
fn basic(value: &[u8]) -> Option<(String, Vec<u8>)> {
    let (scheme, rest) = value.split_at_checked(6)?;
    if !scheme.eq_ignore_ascii_case(b"basic ") {
        return None;
    }
    let said = BASE64_STANDARD.decode(rest.trim_ascii()).ok()?;
    let at = said.iter().position(|byte| *byte == b':')?;
    Some((String::from_utf8(said[..at].to_vec()).ok()?, said[at + 1..].to_vec()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_ends_at_the_first_colon_and_a_password_may_have_more() {
        let said = |text: &str| basic(format!("Basic {}", BASE64_STANDARD.encode(text)).as_bytes());
        assert_eq!(said("jürgen:a:b"), Some(("jürgen".into(), b"a:b".to_vec())));
        assert_eq!(said("ann:"), Some(("ann".into(), Vec::new())));
        assert_eq!(said("ann"), None);
        for odd in ["", "Basic", "Basic !", "Bearer YTpi"] {
            assert_eq!(basic(odd.as_bytes()), None, "{odd}");
        }
        assert_eq!(basic(b"basic  YTpi"), Some(("a".into(), b"b".to_vec())));
    }
}
