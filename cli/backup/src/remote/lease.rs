//! Leases on objects, which take the place of file locks in a bucket.
//!
//! The object names its holder, and a thread rewrites it periodically. Another process may take it over once it is older than
//! [`LIFETIME`] by the server's clock. Every write is conditional and is read back. On a server that ignores conditions, two
//! processes that start together may both get a lease, until the loser's next [`Lease::renew`].

use super::{Client, Condition, transport::Reply};
use crate::runtime;
use parking_lot::Mutex;
use std::{
    io,
    sync::{
        Arc,
        mpsc::{self, RecvTimeoutError},
    },
    thread::JoinHandle,
    time::Duration,
};

const LIFETIME: Duration = Duration::from_secs(120);
const RENEWAL_INTERVAL: Duration = Duration::from_secs(20);

/// A lease of this process. Dropping it removes its object.
#[derive(Debug)]
pub(crate) struct Lease {
    holder: Arc<Holder>,
    stop: mpsc::Sender<()>,
    renewals: Option<JoinHandle<()>>,
}

#[derive(Debug)]
struct Holder {
    client: Arc<Client>,
    name: String,
    id: String,
    /// The number of writes, which gives each its own ETag. Locked during a renewal.
    writes: Mutex<u64>,
}

impl Lease {
    /// Takes the lease on the object `name`, or returns `None` if another process has it.
    pub(crate) fn exclusive(client: &Arc<Client>, name: &str) -> io::Result<Option<Self>> {
        Self::acquire(client, name.to_owned(), runtime::unique_id()?)
    }

    /// Takes a lease on a new object in `folder`.
    pub(crate) fn shared(client: &Arc<Client>, folder: &str) -> io::Result<Option<Self>> {
        let id = runtime::unique_id()?;
        Self::acquire(client, format!("{folder}{id}"), id)
    }

    /// Returns whether any process has a lease in `folder`, and removes expired ones.
    pub(crate) fn is_shared(client: &Client, folder: &str) -> io::Result<bool> {
        for (name, _) in client.list(folder)? {
            let name = format!("{folder}{name}");
            match client.get(&name)? {
                Some(lease) if is_expired(&lease) => remove(client, &name, &lease)?,
                Some(_) => return Ok(true),
                None => {}
            }
        }
        Ok(false)
    }

    /// Extends the lease, or returns `false` if another process has it now. A lease that was lost is taken again once it
    /// is free, so `true` does not show that this process has had it throughout.
    pub(crate) fn renew(&self) -> io::Result<bool> {
        self.holder.renew()
    }

    fn acquire(client: &Arc<Client>, name: String, id: String) -> io::Result<Option<Self>> {
        let holder = Arc::new(Holder { client: client.clone(), name, id, writes: Mutex::new(0) });
        if !holder.renew()? {
            return Ok(None);
        }
        let ((stop, stopped), renewed) = (mpsc::channel(), holder.clone());
        let renewals = runtime::thread("lease", move || {
            while stopped.recv_timeout(RENEWAL_INTERVAL) == Err(RecvTimeoutError::Timeout) {
                // The writer renews before each commit and removal, and reports a failure then.
                let _ = renewed.renew();
            }
        })?;
        Ok(Some(Self { holder, stop, renewals: Some(renewals) }))
    }
}

impl Drop for Lease {
    fn drop(&mut self) {
        let _ = self.stop.send(());
        let _ = self.renewals.take().map(JoinHandle::join);
        let Holder { client, name, .. } = &*self.holder;
        // A lease that can't be removed expires.
        if let Some(lease) = client.get(name).ok().flatten().filter(|lease| self.holder.owns(lease)) {
            let _ = remove(client, name, &lease);
        }
    }
}

impl Holder {
    fn renew(&self) -> io::Result<bool> {
        let mut writes = self.writes.lock();
        let before = self.client.get(&self.name)?;
        let condition = match &before {
            None => Condition::Absent,
            Some(lease) if self.owns(lease) || is_expired(lease) => {
                Condition::Unchanged(lease.header("etag").unwrap_or("*"))
            }
            Some(_) => return Ok(false),
        };
        *writes += 1;
        let after =
            self.client.put_if(&self.name, format!("{} {writes}\n", self.id).as_bytes(), condition)?;
        let Some(after) = after.filter(|lease| self.owns(lease)) else { return Ok(false) };
        // In a versioned bucket, renewals would otherwise pile up.
        if let Some(old) = before.as_ref().and_then(version).filter(|old| Some(*old) != version(&after)) {
            let _ = self.client.delete(&self.name, Some(old));
        }
        Ok(true)
    }

    fn owns(&self, lease: &Reply) -> bool {
        lease.body.starts_with(self.id.as_bytes())
    }
}

/// Removes a lease, without leaving a delete marker if the credentials allow that.
fn remove(client: &Client, name: &str, lease: &Reply) -> io::Result<()> {
    match version(lease) {
        Some(version) if client.delete(name, Some(version)).is_ok() => Ok(()),
        _ => client.delete(name, None),
    }
}

fn version(lease: &Reply) -> Option<&str> {
    lease.header("x-amz-version-id").filter(|version| *version != "null")
}

/// Both times come from the server, so this machine's clock does not matter.
fn is_expired(lease: &Reply) -> bool {
    let time = |name| httpdate::parse_http_date(lease.header(name)?).ok();
    let age =
        time("date").zip(time("last-modified")).and_then(|(now, written)| now.duration_since(written).ok());
    age.is_some_and(|age| age >= LIFETIME)
}
