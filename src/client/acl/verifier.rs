//! Checks a user's passwords without blocking the threads that serve clients.
//!
//! Argon2id runs on a blocking thread, one hash at a time. Once it has confirmed the password, the verifier keeps the
//! password's SHA-256 in memory and decides all later logins with that. A connection pool therefore costs one slow
//! hash. A wrong guess after that is delayed, which limits its rate without using the CPU.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use tokio::sync::Mutex;
use tokio::task::spawn_blocking;
use tokio::time::{sleep, timeout};

use super::password::PasswordHash;
use crate::client::commands::err;
use crate::client::commands::login::Password;
use crate::kv::{Code, Error};

const WRONG_PASSWORD_DELAY: Duration = Duration::from_millis(250);

#[derive(Debug)]
pub(super) struct Verifier {
    configured: PasswordHash,
    /// A hash of the same password that is fast to check.
    fast: OnceLock<PasswordHash>,
    /// Logins queue here first, so that guesses at this user's password delay another user by at most one hash.
    user_queue: Mutex<()>,
    /// Shared by all users, and held while a hash is computed.
    hashing: Arc<Mutex<()>>,
}

impl Verifier {
    pub(super) fn new(configured: PasswordHash, hashing: Arc<Mutex<()>>) -> Verifier {
        Verifier {
            configured,
            fast: match configured.is_slow() {
                true => OnceLock::new(),
                false => configured.into(),
            },
            user_queue: Mutex::default(),
            hashing,
        }
    }

    pub(super) fn hash(&self) -> &PasswordHash {
        &self.configured
    }

    pub(super) fn accepts(&self, password: &Password) -> bool {
        self.fast.get() == Some(&PasswordHash::of(password.as_bytes()))
    }

    /// Computes the slow hash, and remembers the password if it matches. Each connection has at most one login
    /// waiting here, which gets BUSY after `wait_max`.
    async fn verify(&self, password: Password, wait_max: Duration) -> Result<(), Error> {
        let queue = async {
            let first = self.user_queue.lock().await;
            if self.fast.get().is_some() {
                return None;
            }
            Some((first, Arc::clone(&self.hashing).lock_owned().await))
        };
        let busy = |_| Error::new(Code::Busy, "too many logins are waiting; try again later");
        let Some((_first, hashing)) = timeout(wait_max, queue).await.map_err(busy)? else {
            return Ok(());
        };
        let (configured, fast) = (self.configured, PasswordHash::of(password.as_bytes()));
        let verified = spawn_blocking(move || {
            // The thread holds the lock, because it keeps running if the connection is killed.
            let _hashing = hashing;
            configured.verify(password.as_bytes())
        });
        if verified.await.map_err(failed)?.map_err(failed)? {
            self.fast.get_or_init(|| fast);
        }
        Ok(())
    }
}

/// Whether the password must go through [`hash`] before [`Verifier::accepts`] decides.
pub(super) fn needs_hash(verifiers: &[Arc<Verifier>], password: &Password) -> bool {
    verifiers.iter().any(|one| one.configured.is_slow()) && !verifiers.iter().any(|one| one.accepts(password))
}

/// Tries the password against those of a user's hashes that no login has confirmed yet.
pub(super) async fn hash(
    verifiers: &[Arc<Verifier>],
    password: &Password,
    wait_max: Duration,
) -> Result<(), Error> {
    for verifier in verifiers {
        verifier.verify(password.clone(), wait_max).await?;
        if verifier.accepts(password) {
            return Ok(());
        }
    }
    if verifiers.iter().any(|one| one.fast.get().is_some()) {
        sleep(WRONG_PASSWORD_DELAY).await;
    }
    Ok(())
}

fn failed(cause: impl std::fmt::Display) -> Error {
    err(format!("cannot verify the password: {cause}"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::client::acl::password::CHEAP_HASH;

    #[tokio::test]
    async fn only_logins_before_the_first_success_wait_for_the_hashing_thread() {
        let hashing = Arc::new(Mutex::new(()));
        let verifier = Arc::new(Verifier::new(
            PasswordHash::parse(CHEAP_HASH).unwrap(),
            Arc::clone(&hashing),
        ));
        let all = [Arc::clone(&verifier)];
        let (right, wrong) = (Password::new(b"secret"), Password::new(b"guess"));
        let hash = async |password: &Password| hash(&all, password, Duration::from_millis(1)).await;

        let held = hashing.lock().await;
        assert_eq!(hash(&right).await.unwrap_err().code, Code::Busy);
        drop(held);
        hash(&wrong).await.unwrap();
        assert!(needs_hash(&all, &right) && !verifier.accepts(&wrong));
        hash(&right).await.unwrap();

        let _held = hashing.lock().await;
        assert!(needs_hash(&all, &wrong) && !needs_hash(&all, &right));
        let start = std::time::Instant::now();
        hash(&wrong).await.unwrap();
        assert!(start.elapsed() >= WRONG_PASSWORD_DELAY);
        assert!(verifier.accepts(&right) && !verifier.accepts(&wrong));
    }
}
