//! Simulated DNS: one table of names, which all nodes share.

use super::{Control, World};
use rondel_env::BoxFuture;
use std::{io, net::IpAddr, time::Duration};

/// The answer to the lookups of one name.
#[derive(Clone, Default)]
pub(super) struct DnsRecord {
    ips: Vec<IpAddr>,
    delay: Duration,
}

impl Control {
    /// Sets the addresses of a host name. A name without addresses fails to resolve.
    pub fn set_host(&self, name: &str, ips: &[IpAddr]) {
        self.world().dns.lock().entry(name.to_owned()).or_default().ips = ips.to_vec();
    }

    /// Sets how long later lookups of a host name take.
    pub fn delay_lookups(&self, name: &str, delay: Duration) {
        self.world().dns.lock().entry(name.to_owned()).or_default().delay = delay;
    }
}

impl World {
    pub(super) fn resolve(&self, name: &str) -> BoxFuture<io::Result<Vec<IpAddr>>> {
        let DnsRecord { ips, delay } = self.dns.lock().get(name).cloned().unwrap_or_default();
        let answered = self.sleep(delay);
        Box::pin(async move {
            answered.await;
            if ips.is_empty() {
                Err(io::Error::new(io::ErrorKind::NotFound, "no such host"))
            } else {
                Ok(ips)
            }
        })
    }
}
