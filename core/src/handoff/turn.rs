//! Priority of background work on a busy store: client writes go first, but under sustained load background work still takes
//! a step now and then.

use crate::{
    env::Env,
    store::{Admission, Store},
};
use std::time::Duration;

/// How long a step lets clients go first. One brings up to a megabyte, or some hundred rows.
const WAIT_MAX: Duration = Duration::from_millis(200);
/// How often it is looked whether the store is less busy.
const LOOK_EVERY: Duration = Duration::from_millis(20);

/// Ready when it is the turn of a step of the node's own work.
pub(crate) async fn comes(env: &Env, store: &dyn Store) {
    let began = env.now();
    while !has_come(store.admission(), env.now() - began) {
        env.sleep(LOOK_EVERY).await;
    }
}

/// Whether it has, after so long.
fn has_come(admission: Admission, waited: Duration) -> bool {
    match admission {
        Admission::Open => true,
        Admission::Slow => waited >= WAIT_MAX,
        // Clients wait, too: it becomes less by itself, or somebody makes room.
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
