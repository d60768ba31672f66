//! Priority of background work on a busy store: client writes go first, but under sustained load background work still takes
//! a step now and then.

use crate::{
    env::Env,
    store::{Admission, Store},
};
use std::time::Duration;

/// How long a background step yields to clients. A step writes up to a megabyte, or a few hundred rows.
const WAIT_MAX: Duration = Duration::from_millis(200);
/// Polling interval for the store's load.
const LOOK_EVERY: Duration = Duration::from_millis(20);

/// Waits until the store admits one step of background work.
pub async fn comes(env: &Env, store: &dyn Store) {
    let began = env.now();
    while !has_come(store.admission(), env.now() - began) {
        env.sleep(LOOK_EVERY).await;
    }
}

/// Whether a step that has `waited` this long may run.
fn has_come(admission: Admission, waited: Duration) -> bool {
    match admission {
        Admission::Open => true,
        Admission::Slow => waited >= WAIT_MAX,
        // Clients are blocked too, until the backlog drains or disk space is freed.
        Admission::Full | Admission::DiskFull => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_step_lets_clients_go_first_for_a_moment_and_never_touches_what_they_may_not() {
        assert!(has_come(Admission::Open, Duration::ZERO));
        assert!(!has_come(Admission::Slow, WAIT_MAX / 2));
        assert!(has_come(Admission::Slow, WAIT_MAX), "a load that lasts must not starve it");
        assert!(!has_come(Admission::Full, WAIT_MAX * 9) && !has_come(Admission::DiskFull, WAIT_MAX * 9));
    }
}
