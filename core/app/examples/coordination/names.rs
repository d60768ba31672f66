//! Unique names: of all users who claim a name, exactly one gets it.

use rondel_core::{
    prelude::*,
    register::{Register, RegisterError, Registers},
};
use std::time::Duration;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);
const RETRY_PAUSE: Duration = Duration::from_millis(200);
const ATTEMPTS_MAX: u32 = 10;

/// The owner of a name. It is never changed or deleted.
#[wire]
pub(super) struct Claim {
    user: String,
}

impl Register for Claim {
    const NAME: &'static str = "names";
}

/// Claims a name, and returns whether it belongs to `user`. After [`RegisterError::Unknown`], call it again.
pub(super) async fn claim(node: &Cluster, name: &str, user: &str) -> Result<bool, RegisterError> {
    let names = node.registers::<Claim>().timeout(REQUEST_TIMEOUT);
    let (mut attempts, mut may_have_written) = (1, false);
    loop {
        let error = match try_claim(&names, name, user).await {
            Ok(is_owner) => return Ok(is_owner),
            Err(error) => error,
        };
        may_have_written |= !error.nothing_was_done();
        if attempts == ATTEMPTS_MAX || !is_transient(&error) {
            // A definite failure of the last attempt says nothing about the earlier ones.
            return Err(if may_have_written { RegisterError::Unknown } else { error });
        }
        attempts += 1;
        node.env().sleep(RETRY_PAUSE).await;
    }
}

/// Whether a later attempt may succeed. After `Unknown`, only an idempotent request may be repeated.
fn is_transient(error: &RegisterError) -> bool {
    matches!(
        error,
        RegisterError::Unknown
            | RegisterError::Unavailable
            | RegisterError::NotEnabled(_)
            | RegisterError::Request(RequestError::Overloaded | RequestError::NotServing(_))
    )
}

async fn try_claim(names: &Registers<Claim>, name: &str, user: &str) -> Result<bool, RegisterError> {
    match names.create(name, &Claim { user: user.into() }).await {
        // The conflict may be with this user's own earlier attempt, whose outcome was unknown.
        Err(RegisterError::Conflict) => {
            Ok(names.get(name).await?.is_some_and(|found| found.value.user == user))
        }
        created => created.map(|_| true),
    }
}
