//! Who asks, and why somebody may not.

use crate::{certificates::ClientCertificate, permission::Permission};
use std::{
    fmt,
    net::{IpAddr, SocketAddr},
    sync::Arc,
};

/// Who asks for something.
#[derive(Debug, Clone, Default)]
pub struct Who {
    /// Where the client's connection comes from; none if it is gone already.
    pub from: Option<SocketAddr>,
    /// Nobody on the way can read or change what is said: only then a login counts.
    pub is_private: bool,
    /// As whom the client has logged in; a guest has not.
    pub login: Option<Login>,
}

impl Who {
    /// Somebody who has shown that the node's data directory belongs to him. Whoever has that can do everything anyway.
    #[must_use]
    pub fn owner_of_the_machine() -> Self {
        Self { from: None, is_private: true, login: Some(Login(Kind::Machine)) }
    }

    /// The name of the user, if it is one.
    #[must_use]
    pub fn user(&self) -> Option<&str> {
        self.name().map(|name| &**name)
    }

    /// The same, to be kept.
    #[must_use]
    pub fn name(&self) -> Option<&Arc<str>> {
        match &self.login.as_ref()?.0 {
            Kind::User(session) => Some(&session.name),
            Kind::Machine => None,
        }
    }
}

impl fmt::Display for Who {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.login {
            Some(Login(Kind::Machine)) => out.write_str("this machine"),
            _ => out.write_str(self.user().unwrap_or("guest")),
        }
    }
}

/// What a node knows of a client's user while it is connected.
#[derive(Debug, Clone)]
pub struct Login(pub(crate) Kind);

#[derive(Debug, Clone)]
pub(crate) enum Kind {
    User(Arc<Session>),
    Machine,
}

/// How a user has logged in. Every request checks it against the current directory, so revocation reaches open connections.
#[derive(Debug)]
pub(crate) struct Session {
    pub(crate) name: Arc<str>,
    /// Distinguishes the user from a later user of the same name.
    pub(crate) id: u64,
    pub(crate) from: IpAddr,
    pub(crate) credential: Credential,
}

/// What a client has proved at login.
#[derive(Clone)]
pub(crate) enum Credential {
    /// Nothing: the client's network was trusted.
    None,
    /// The password with this hash.
    Password(Arc<str>),
    Certificate(Arc<ClientCertificate>),
}

impl fmt::Debug for Credential {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(match self {
            Self::None => "None",
            Self::Password(_) => "Password",
            Self::Certificate(_) => "Certificate",
        })
    }
}

/// Somebody may not do what he has asked for. The words are Riak's.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Denied {
    /// On a plain connection everybody is a guest, and guests may not.
    #[error("Security is enabled, please STARTTLS first")]
    NeedsTls,
    /// Guests may not.
    #[error("Security is enabled, please authenticate first")]
    NeedsLogin,
    /// It has not been granted.
    #[error("Permission denied: User '{user}' does not have '{permission}' on {on}")]
    Lacks {
        /// The user who made the request.
        user: String,
        /// The permission that the user lacks.
        permission: Permission,
        /// On what.
        on: String,
    },
}

/// Why somebody is not logged in.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum LoginError {
    /// There is no such user, or this is not how he shows that he is.
    #[error("Authentication failed")]
    Wrong,
    /// Too many try at once.
    #[error("Authentication failed: too many are logging in, try again later")]
    Busy,
}
