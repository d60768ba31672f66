//! The clock, timers, threads and randomness of this crate.

#![expect(clippy::disallowed_methods, reason = "a backup client is no part of a node")]

use std::{
    io, thread,
    time::{Duration, Instant},
};

pub(crate) fn now() -> Instant {
    Instant::now()
}

pub(crate) async fn sleep(delay: Duration) {
    tokio::time::sleep(delay).await;
}

pub(crate) fn block_for(delay: Duration) {
    thread::sleep(delay);
}

pub(crate) fn thread(name: &str, work: impl FnOnce() + Send + 'static) -> io::Result<thread::JoinHandle<()>> {
    thread::Builder::new().name(name.to_owned()).spawn(work)
}

#[expect(deprecated, reason = "the provider with post-quantum algorithms needs more than a C compiler")]
pub(crate) fn crypto() -> rustls::crypto::CryptoProvider {
    rustls::crypto::ring::default_provider()
}

/// Returns 128 random bits in hexadecimal.
pub(crate) fn unique_id() -> io::Result<String> {
    Ok(format!("{:032x}", u128::from_be_bytes(random_bytes()?)))
}

pub(crate) fn random_bytes<const N: usize>() -> io::Result<[u8; N]> {
    let mut bytes = [0; N];
    let random = crypto().secure_random;
    random.fill(&mut bytes).map_err(|_| io::Error::other("the system has no source of randomness"))?;
    Ok(bytes)
}
