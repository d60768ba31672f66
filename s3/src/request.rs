//! The options of a client's request, and the context in which heads apply its changes.

use crate::{
    Error, EventKind, Lock, Settings, Store,
    head::{Authority, Context, Subscription},
};
use std::sync::Arc;

/// What a request asks for beyond the arguments of its operations: see [`Store::with`].
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct RequestOptions {
    /// Whether new data is encrypted even if its bucket does not require that.
    pub encrypts: bool,
    /// The lock of a new version or multipart upload. Without a retention, the version gets its bucket's default.
    pub lock: Lock,
    /// Whether the request may remove or shorten a retention in governance mode.
    pub bypasses_governance: bool,
    /// The event of a new version, unless it completes a multipart upload.
    pub created_by: EventKind,
    /// The client's name, for events.
    pub principal: String,
    /// The client's address, for events.
    pub source_ip: String,
    /// Identifies the backup that [`Store::restore`] reads from. With it, a restore hides no current object unless it may
    /// replace. Every attempt to restore one backup must give the same id.
    pub backup_id: Option<u64>,
}

impl Store {
    /// Returns a handle whose writes have these options.
    #[must_use]
    pub fn with(&self, options: RequestOptions) -> Self {
        Self(self.0.clone(), Some(Arc::new(options)))
    }

    pub(crate) fn options(&self) -> &RequestOptions {
        static DEFAULT: std::sync::LazyLock<RequestOptions> =
            std::sync::LazyLock::new(RequestOptions::default);
        self.1.as_deref().unwrap_or(&DEFAULT)
    }

    /// Returns the context of a change of `key`. It is the default unless the bucket's settings concern the key.
    #[rondel_core::proto::boxed]
    pub(crate) async fn context(&self, settings: &Settings, key: &str) -> Result<Context, Error> {
        let options = self.options();
        let mut context = Context::default();

        if settings.has_object_lock {
            context.clock_ms = self.lock_clock_ms().await?;
            if options.bypasses_governance {
                context.authority = Authority::BypassGovernance;
            }
        }

        let rules = settings.replication.iter().flat_map(|replication| &replication.rules);
        context.replication = rules.filter(|rule| key.starts_with(&rule.prefix)).cloned().collect();
        context.mirrors_deletes = settings.mirrors_deletes_of(key);

        let rules = settings.notifications.iter();
        let rules = rules.filter(|rule| key.starts_with(&rule.prefix) && key.ends_with(&rule.suffix));
        context.subscriptions = rules.map(Subscription::of).collect();
        if !context.subscriptions.is_empty() {
            context.created_by = options.created_by;
            context.principal.clone_from(&options.principal);
            context.source_ip.clone_from(&options.source_ip);
        }
        Ok(context)
    }
}
