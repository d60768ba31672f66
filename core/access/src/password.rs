//! Password hashing with Argon2id.
//!
//! The process caches successful verifications, so only a client's first request waits for the slow hash.

use argon2::{
    Algorithm, Argon2, Params, Version,
    password_hash::{PasswordHasher, PasswordVerifier, phc::PasswordHash},
};
use parking_lot::Mutex;
use rondel_core::env::Env;
use rustc_hash::{FxHashMap, FxHashSet};
use std::sync::Arc;
use tokio::sync::{OnceCell, Semaphore};

/// The cost of a hash: OWASP's second choice for Argon2id, 19 MiB and two passes.
const MEMORY_KIB: u32 = 19 << 10;
const PASSES: u32 = 2;
const SALT_BYTES: usize = 16;
/// The most verifications that may wait for a CPU. Further logins are refused.
const WAITING_MAX: usize = 100;
/// The most cached verifications. Beyond that, the cache is cleared.
const REMEMBERED_MAX: usize = 10_000;
/// The longest password.
pub(crate) const PASSWORD_BYTES_MAX: usize = 1 << 10;

/// A dummy hash for unknown users. It matches no password, and takes as long to verify as a real one.
const NOBODYS: &str =
    "$argon2id$v=19$m=19456,t=2,p=1$AAAAAAAAAAAAAAAAAAAAAA$AAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAA";

fn argon2() -> Argon2<'static> {
    let params = Params::new(MEMORY_KIB, PASSES, 1, None).expect("the parameters are within their bounds");
    Argon2::new(Algorithm::Argon2id, Version::V0x13, params)
}

/// Hashes a password for storage. Returns `None` if the node stops meanwhile.
pub(crate) async fn hash(env: &Env, password: &str) -> Option<String> {
    let mut salt = [0; SALT_BYTES];
    env.entropy(&mut salt);
    let password = password.to_owned();
    let hash = move || argon2().hash_password_with_salt(password.as_bytes(), &salt);
    Some(env.block(hash).await.ok()?.expect("a password of a bounded length has a hash").to_string())
}

/// Too many verifications are queued.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct TooMany;

/// Verifies passwords, and caches the correct ones.
pub(crate) struct Passwords {
    env: Env,
    /// The secret key of the cache's hashes. It never leaves this process, so the entries reveal no password.
    key: [u8; 32],
    known: Mutex<VerificationCache>,
    processors: Arc<Semaphore>,
    places: Arc<Semaphore>,
}

#[derive(Default)]
struct VerificationCache {
    right: FxHashSet<[u8; 32]>,
    /// Verifications in progress. Concurrent logins with the same password share one.
    under_way: FxHashMap<[u8; 32], Arc<OnceCell<Result<bool, TooMany>>>>,
}

impl Passwords {
    pub(crate) fn new(env: &Env) -> Self {
        let mut key = [0; 32];
        env.entropy(&mut key);
        let cores = std::thread::available_parallelism().map_or(1, usize::from);
        Self {
            env: env.clone(),
            key,
            known: Mutex::default(),
            processors: Arc::new(Semaphore::new((cores / 2).max(1))),
            places: Arc::new(Semaphore::new(WAITING_MAX)),
        }
    }

    /// Returns the cache key of a password and its stored hash. A new stored hash thus invalidates the entry.
    fn mark(&self, hash: &str, password: &[u8]) -> [u8; 32] {
        let mut hasher = blake3::Hasher::new_keyed(&self.key);
        hasher.update(&(hash.len() as u64).to_le_bytes()).update(hash.as_bytes()).update(password);
        hasher.finalize().into()
    }

    /// Whether the cache knows this password to be correct.
    pub(crate) fn remembers(&self, hash: &str, password: &[u8]) -> bool {
        let mark = self.mark(hash, password);
        self.known.lock().right.contains(&mark)
    }

    /// Verifies a password. Without a `hash`, every password is wrong.
    pub(crate) async fn is_right(&self, hash: Option<&str>, password: &[u8]) -> Result<bool, TooMany> {
        if password.len() > PASSWORD_BYTES_MAX {
            return Ok(false);
        }
        let hash = hash.unwrap_or(NOBODYS);
        let mark = self.mark(hash, password);
        let cell = {
            let mut seen = self.known.lock();
            if seen.right.contains(&mark) {
                return Ok(true);
            }
            seen.under_way.entry(mark).or_default().clone()
        };
        let under_way = VerificationGuard { passwords: self, mark };
        let is_right = *cell.get_or_init(|| self.verify(hash.to_owned(), password.to_owned())).await;
        drop(under_way);
        if is_right == Ok(true) {
            let mut seen = self.known.lock();
            if seen.right.len() >= REMEMBERED_MAX {
                seen.right.clear();
            }
            seen.right.insert(mark);
        }
        is_right
    }

    async fn verify(&self, hash: String, password: Vec<u8>) -> Result<bool, TooMany> {
        let place = self.places.clone().try_acquire_owned().map_err(|_| TooMany)?;
        let processor = self.processors.clone().acquire_owned().await.map_err(|_| TooMany)?;
        let verify = move || {
            // The hash runs to completion even if the caller is gone, so it holds its CPU until then.
            let _held = (place, processor);
            let kept = PasswordHash::new(&hash);
            kept.is_ok_and(|kept| argon2().verify_password(&password, &kept).is_ok())
        };
        self.env.block(verify).await.map_err(|_| TooMany)
    }
}

/// A caller's share in a running verification, which is cleaned up when the caller finishes or is dropped.
struct VerificationGuard<'a> {
    passwords: &'a Passwords,
    mark: [u8; 32],
}

impl Drop for VerificationGuard<'_> {
    fn drop(&mut self) {
        self.passwords.known.lock().under_way.remove(&self.mark);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::FutureExt as _;
    use rondel_core::testing::Sim;
    use std::time::Duration;

    #[test]
    fn a_password_is_right_for_its_hash_alone_and_remembered_then() {
        let sim = Sim::new(1);
        let env = sim.node_env(0);
        sim.run_until(async move {
            let passwords = Passwords::new(&env);
            let (one, other) = (hash(&env, "Test1234").await.unwrap(), hash(&env, "Test1234").await.unwrap());
            assert_ne!(one, other, "each has a salt of its own");
            assert_eq!(passwords.is_right(Some(&one), b"test1234").await, Ok(false));
            assert!(!passwords.remembers(&one, b"Test1234"));
            assert_eq!(passwords.is_right(Some(&one), b"Test1234").await, Ok(true));
            assert!(passwords.remembers(&one, b"Test1234"));
            assert!(!passwords.remembers(&other, b"Test1234"), "it may have been changed meanwhile");
            assert_eq!(passwords.is_right(None, b"Test1234").await, Ok(false));
            assert!(passwords.known.lock().under_way.is_empty());
        });
    }

    #[test]
    fn whoever_is_gone_leaves_nothing_but_the_hash_that_takes_a_processor_until_it_ends() {
        let sim = Sim::new(2);
        let env = sim.node_env(0);
        sim.run_until(async move {
            let passwords = Passwords::new(&env);
            let free = || (passwords.processors.available_permits(), passwords.places.available_permits());
            let all = free();
            assert_eq!(passwords.is_right(None, b"Test1234").now_or_never(), None);
            assert!(passwords.known.lock().under_way.is_empty());
            assert_eq!(free(), (all.0 - 1, all.1 - 1));
            while free() != all {
                env.sleep(Duration::from_millis(1)).await;
            }
        });
    }

    #[test]
    fn nobodys_hash_is_looked_at_like_any_other() {
        let nobodys = PasswordHash::new(NOBODYS).unwrap();
        assert_eq!(Params::try_from(&nobodys).unwrap().m_cost(), MEMORY_KIB);
        assert!(argon2().verify_password(b"", &nobodys).is_err());
    }
}
