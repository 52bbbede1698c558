//! Checks passwords, and limits failed logins. A verified password is remembered for five minutes, and few are verified
//! at a time: one verification takes as much CPU time as a thousand responses.

use std::collections::HashMap;
use std::fmt;
use std::num::NonZeroU32;
use std::sync::{Arc, LazyLock};
use std::thread;
use std::time::{Duration, Instant};

use arc_swap::ArcSwap;
use aws_lc_rs::digest::{Context, SHA256};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, oneshot};
use tokio::time::timeout;
use zeroize::Zeroizing;

use super::credential::PasswordHash;
use crate::model::bounds::USERS_MAX;
use crate::model::{Ipv6Prefix, LimitKeySource, Rate, RateLimit, RatePeriod};
use crate::rate_limit::{CounterScope, LimitKey, Limiter};
use crate::sys::{self, spawn_blocking};

/// Time for which a verified password is accepted without another check.
const VERIFIED_PASSWORD_LIFETIME: Duration = Duration::from_secs(300);
/// Longest time that a request waits for its password to be verified.
const CHECK_WAITS_MAX: Duration = Duration::from_secs(3);
/// Maximum number of failed logins per minute from one client address as one user.
const WRONG_A_USER: u32 = 5;
/// Maximum number of failed logins per minute from one client address, as any user.
const WRONG_AN_ADDRESS: u32 = 20;
/// The name under which the failed logins of a client are counted for all users together.
const ANY_USER: &str = "";
/// Nice value of the thread that verifies the password of a client. On a busy core, it gets a tenth of the time.
const NICE: i32 = 10;

/// Kind of a login attempt, which decides the limits of failed logins that apply.
#[derive(Clone, Copy, Debug)]
pub enum LoginAttempt<'a> {
    /// A password for the user with this name.
    Password(&'a str),
    /// A random token or code.
    Token,
}

/// A limit of failed logins that a client has reached.
#[derive(Clone, Copy, Debug, thiserror::Error)]
#[error("too many {counted}")]
pub struct TooManyFailuresError {
    /// Description of what the limit counts.
    pub counted: &'static str,
    /// The limit.
    pub max_per_minute: u32,
    /// Time until the next attempt.
    pub wait: Duration,
}

/// The reason why a password is not accepted.
#[derive(Clone, Copy, Debug, thiserror::Error)]
pub enum PasswordError {
    /// The password is wrong, or there is no such user.
    #[error("wrong user name or password")]
    Wrong,
    /// The password was not checked, because the client has sent too many wrong ones.
    #[error(transparent)]
    Blocked(#[from] TooManyFailuresError),
    /// The password was not checked, because too many others wait.
    #[error("too many logins at the same time")]
    Busy,
}

/// Checks passwords, and counts failed logins. Cheap to clone.
#[derive(Clone)]
pub struct PasswordChecker(Arc<CheckerState>);

struct CheckerState {
    limiter: Arc<Limiter>,
    of_address: RateLimit,
    of_user: RateLimit,
    /// A limit that one failure exhausts for a minute. It marks a client, and blocks none.
    of_first_failure: RateLimit,
    is_for_clients: bool,
    /// Digests of verified passwords with their hashes, and the time until which each is accepted.
    verified: ArcSwap<HashMap<[u8; 32], Instant>>,
    /// Random key of the digests, so that a copy of the process memory does not reveal passwords.
    secret: [u8; 32],
    turns: Arc<Semaphore>,
    /// Lets one marked client at a time wait for a turn, so that guessing does not keep others from logging in.
    after_failure: Semaphore,
}

impl PasswordChecker {
    /// Creates the checker of the API: two checks at a time, and each peer counts for itself.
    pub fn for_api(limiter: Arc<Limiter>) -> Self {
        Self::new(limiter, false)
    }

    /// Creates the checker of listeners: one check at a time, which yields to traffic, and all peers count together.
    pub(super) fn for_clients(limiter: Arc<Limiter>) -> Self {
        Self::new(limiter, true)
    }

    fn new(limiter: Arc<Limiter>, is_for_clients: bool) -> Self {
        let limit = |per_minute: u32, is_shared: bool| {
            let rate = Rate::new(per_minute, RatePeriod::Minute).expect("a legal rate");
            let burst = NonZeroU32::new(per_minute).expect("more than none");
            let per = LimitKeySource::Client(Ipv6Prefix::DEFAULT);
            let mut limit = RateLimit::new(per, rate, burst, 429).expect("a legal limit");
            limit.policy.is_shared = is_shared;
            limit
        };

        let mut secret = [0; 32];
        // The secret is the key for the digests of verified passwords. A failure to make it random is tolerable,
        // because the digests never leave the memory of this process.
        let _ = aws_lc_rs::rand::fill(&mut secret);

        let concurrent_checks = if is_for_clients { 1 } else { 2 };
        Self(Arc::new(CheckerState {
            limiter,
            of_address: limit(WRONG_AN_ADDRESS, is_for_clients),
            of_user: limit(WRONG_A_USER, is_for_clients),
            of_first_failure: limit(1, false),
            is_for_clients,
            verified: ArcSwap::default(),
            secret,
            turns: Arc::new(Semaphore::new(concurrent_checks)),
            after_failure: Semaphore::new(1),
        }))
    }

    /// Checks a password against the `hash` of a user, and returns the hash if it matches. An unknown user has no hash.
    /// `log_failure` is called for a wrong password, even if the client has disconnected.
    pub async fn check(
        &self,
        client: LimitKey<'static>,
        name: &str,
        hash: Option<PasswordHash>,
        password: Zeroizing<String>,
        log_failure: impl FnOnce() + Send + 'static,
    ) -> Result<PasswordHash, PasswordError> {
        let digest = self.digest(hash.as_ref(), &password);
        if self.is_remembered(client, name, &digest)?
            && let Some(hash) = hash
        {
            return Ok(hash);
        }

        // Hashing is expensive, so few checks run at a time.
        let turn = timeout(CHECK_WAITS_MAX, self.wait_for_turn(client)).await;
        // Even if the wait has timed out, look again: meanwhile the client may have been blocked, or another request
        // may have verified the same password.
        if self.is_remembered(client, name, &digest)?
            && let Some(hash) = hash
        {
            return Ok(hash);
        }
        let Ok(Some(permit)) = turn else {
            return Err(PasswordError::Busy);
        };

        let checker = self.clone();
        let name = name.to_owned();
        let (sender, receiver) = oneshot::channel();
        // The thread continues if the client disconnects, so it holds the permit and counts the failure itself.
        self.spawn_verification(move || {
            let verified_hash = verify_password(hash, &password);
            if verified_hash.is_some() {
                checker.remember(digest);
            } else {
                checker.record_failure(client, LoginAttempt::Password(&name));
                log_failure();
            }
            drop(permit);
            let _ = sender.send(verified_hash);
        })?;

        let verified_hash = receiver.await.unwrap_or_default();
        verified_hash.ok_or(PasswordError::Wrong)
    }

    /// Runs `verify` on another thread. For the clients of listeners, that thread yields to traffic.
    fn spawn_verification(&self, verify: impl FnOnce() + Send + 'static) -> Result<(), PasswordError> {
        if self.0.is_for_clients {
            spawn_with_low_priority(verify).map_err(|_| PasswordError::Busy)?;
        } else {
            spawn_blocking(verify);
        }
        Ok(())
    }

    /// Returns whether the password with this digest was verified lately. Fails if the client is blocked.
    fn is_remembered(&self, client: LimitKey<'_>, name: &str, digest: &[u8; 32]) -> Result<bool, PasswordError> {
        // The limits come first: otherwise a blocked client could find out by guessing that a password is right.
        self.check_limits(client, LoginAttempt::Password(name))?;

        let verified = self.0.verified.load();
        Ok(verified.get(digest).is_some_and(|until| sys::now() < *until))
    }

    /// Rejects a client that has reached a limit of failed logins.
    pub fn check_limits(&self, client: LimitKey<'_>, tried: LoginAttempt<'_>) -> Result<(), TooManyFailuresError> {
        let now = sys::now();
        let reached = self.limits(tried).filter_map(|(scope, limit, counted)| {
            let left = self.0.limiter.left(scope, limit, client, now);
            let max_per_minute = limit.burst().get();
            (left.requests == 0).then_some(TooManyFailuresError {
                counted,
                max_per_minute,
                wait: left.wait,
            })
        });
        reached.max_by_key(|error| error.wait).map_or(Ok(()), Err)
    }

    /// Counts a failed login.
    pub fn record_failure(&self, client: LimitKey<'_>, tried: LoginAttempt<'_>) {
        // The mark lasts for a minute from the last failure.
        self.0
            .limiter
            .take_back(CounterScope::Attempts(ANY_USER), &self.0.of_first_failure, client);
        let limits = self.limits(tried).map(|(scope, limit, _)| (scope, limit));
        for (scope, limit) in limits.chain([(CounterScope::Attempts(ANY_USER), &self.0.of_first_failure)]) {
            // The result does not matter here: `check_limits` rejects the next attempt.
            let _ = self.0.limiter.pass(scope, limit, client, sys::now());
        }
    }

    /// Returns the limits of failed logins that apply, with their descriptions: one for the client's address, and for a
    /// password also one for the user.
    fn limits<'a>(
        &self,
        tried: LoginAttempt<'a>,
    ) -> impl Iterator<Item = (CounterScope<'a>, &RateLimit, &'static str)> {
        let CheckerState {
            of_address, of_user, ..
        } = &*self.0;
        let (address_scope, description) = match tried {
            LoginAttempt::Token => (CounterScope::Tokens, "requests with an invalid token from this client"),
            LoginAttempt::Password(_) => (CounterScope::Attempts(ANY_USER), "failed logins from this client"),
        };
        let user_limit = match tried {
            LoginAttempt::Token => None,
            LoginAttempt::Password(name) => Some((
                CounterScope::Attempts(name),
                of_user,
                "failed logins as this user from this client",
            )),
        };
        std::iter::once((address_scope, of_address, description)).chain(user_limit)
    }

    /// Waits for the permit to verify a password. Clients with a failed login in the last minute pass an extra queue
    /// first. `None`: a semaphore is closed.
    async fn wait_for_turn(&self, client: LimitKey<'static>) -> Option<OwnedSemaphorePermit> {
        let CheckerState {
            limiter,
            of_first_failure,
            after_failure,
            turns,
            ..
        } = &*self.0;
        let has_failed_recently = || {
            let left = limiter.left(CounterScope::Attempts(ANY_USER), of_first_failure, client, sys::now());
            left.requests == 0
        };

        if !has_failed_recently() {
            let permit = Arc::clone(turns).acquire_owned().await.ok();
            // Another password of this client may have failed during the wait. Then the client gives the permit back.
            if !has_failed_recently() {
                return permit;
            }
        }

        // Only one client that has failed waits at a time, so that guessing does not keep others from logging in.
        let _place = after_failure.acquire().await.ok()?;
        Arc::clone(turns).acquire_owned().await.ok()
    }

    fn digest(&self, hash: Option<&PasswordHash>, password: &str) -> [u8; 32] {
        let mut context = Context::new(&SHA256);
        let hash = hash.map_or("", |hash| &hash.0);
        for part in [self.0.secret.as_slice(), hash.as_bytes(), &[0], password.as_bytes()] {
            context.update(part);
        }
        let mut digest = [0; 32];
        digest.copy_from_slice(context.finish().as_ref());
        digest
    }

    fn remember(&self, digest: [u8; 32]) {
        let now = sys::now();
        self.0.verified.rcu(|verified| {
            let others = verified.iter().filter(|(_, until)| now < **until).take(USERS_MAX);
            let others = others.map(|(digest, until)| (*digest, *until));
            others
                .chain([(digest, now + VERIFIED_PASSWORD_LIFETIME)])
                .collect::<HashMap<_, _>>()
        });
    }
}

/// Returns the `hash` of a user if the password matches it. An unknown user has no hash.
fn verify_password(hash: Option<PasswordHash>, password: &str) -> Option<PasswordHash> {
    // The password of an unknown user is compared with this hash, so that timing does not reveal which users exist.
    static DUMMY_HASH: LazyLock<Option<PasswordHash>> = LazyLock::new(|| PasswordHash::of("").ok());

    let compared_hash = hash.as_ref().or(DUMMY_HASH.as_ref())?;
    if compared_hash.is_of(password) { hash } else { None }
}

impl fmt::Debug for PasswordChecker {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PasswordChecker").finish_non_exhaustive()
    }
}

/// Runs a function on a thread of its own, because a thread cannot get its priority back.
fn spawn_with_low_priority(work: impl FnOnce() + Send + 'static) -> std::io::Result<()> {
    let run = move || {
        // On Linux, this concerns only the calling thread.
        let _ = rustix::process::nice(NICE);
        work();
    };
    thread::Builder::new().name("password".to_owned()).spawn(run).map(drop)
}

/// Returns the user name and the password in the value of a header for Basic authentication (RFC 7617).
pub fn parse_basic(value: &[u8]) -> Option<(String, Zeroizing<String>)> {
    let (_, encoded) = value
        .split_at_checked(6)
        .filter(|(scheme, _)| scheme.eq_ignore_ascii_case(b"basic "))?;
    let decoded = Zeroizing::new(STANDARD.decode(encoded.trim_ascii()).ok()?);
    let (user, password) = std::str::from_utf8(&decoded).ok()?.split_once(':')?;
    Some((user.to_owned(), Zeroizing::new(password.to_owned())))
}
