//! The clock, timers, threads and randomness of this crate.

#![expect(clippy::disallowed_methods, reason = "a backup client is no part of a node")]

use rondel_env::Env;
use std::{
    io,
    sync::{LazyLock, mpsc},
    thread,
    time::{Duration, Instant},
};
use tokio::runtime::{Builder, Runtime};

pub(crate) fn now() -> Instant {
    Instant::now()
}

pub(crate) async fn sleep(delay: Duration) {
    tokio::time::sleep(delay).await;
}

pub(crate) fn block_for(delay: Duration) {
    thread::sleep(delay);
}

/// Runs `work` on the threads of the HTTP client, and blocks until it ends. The caller may itself be a task of a runtime.
pub(crate) fn run_in_background<F>(work: impl FnOnce(Env) -> F) -> io::Result<F::Output>
where
    F: Future<Output: Send> + Send + 'static,
{
    static CLIENT: LazyLock<io::Result<(Runtime, Env)>> = LazyLock::new(|| {
        let runtime = Builder::new_multi_thread().thread_name("s3-client").enable_all().build()?;
        let entered = runtime.enter();
        let env = Env::production();
        drop(entered);
        Ok((runtime, env))
    });
    let (runtime, env) = CLIENT.as_ref().map_err(|error| io::Error::other(error.to_string()))?;

    let (sender, output) = mpsc::channel();
    let work = work(env.clone());
    runtime.spawn(async move { drop(sender.send(work.await)) });
    output.recv().map_err(|_| io::Error::other("the HTTP client has panicked"))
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
