//! Sessions of users who logged in to the dashboard. Pure: the caller supplies the time and the current users.

use std::collections::HashMap;
use std::time::{Duration, Instant, SystemTime};

use super::{TokenHash, User, UserList};

/// Time after which a session ends, even if it is used.
pub(crate) const SESSION_LIFETIME: Duration = Duration::from_secs(12 * 3_600);
/// Time without use after which a session ends.
const SESSION_IDLE_MAX: Duration = Duration::from_secs(3_600);
/// Maximum number of sessions. A new one replaces the one that was unused for the longest time.
const SESSIONS_MAX: usize = 1_024;
/// Maximum number of sessions of one user.
const SESSIONS_OF_USER_MAX: usize = 32;

/// Reason of a request in a session.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum SessionUse {
    /// The user does something, which keeps the session alive.
    Active,
    /// An open page updates itself.
    Automatic,
}

/// The sessions of all users, by the hash of their id.
#[derive(Debug, Default)]
pub(crate) struct SessionList(HashMap<TokenHash, UserSession>);

#[derive(Debug)]
struct UserSession {
    /// The user at the time of the login. The session ends when the settings differ from it.
    user: User,
    began: Instant,
    used: Instant,
}

impl UserSession {
    fn is_valid(&self, users: &UserList, now: Instant, wall_now: SystemTime) -> bool {
        now < self.began + SESSION_LIFETIME
            && now < self.used + SESSION_IDLE_MAX
            && self.user.expires_at.is_none_or(|at| wall_now < at)
            && users.users().contains(&self.user)
    }
}

impl SessionList {
    /// Adds a session of a user who has just logged in.
    pub(crate) fn begin(&mut self, id: TokenHash, user: User, now: Instant) {
        let has_same_user = |session: &UserSession| session.user.name == user.name;
        if self.0.values().filter(|session| has_same_user(session)).count() >= SESSIONS_OF_USER_MAX {
            self.end_least_recently_used(has_same_user);
        }
        if self.0.len() >= SESSIONS_MAX {
            self.end_least_recently_used(|_| true);
        }

        self.0.insert(
            id,
            UserSession {
                user,
                began: now,
                used: now,
            },
        );
    }

    fn end_least_recently_used(&mut self, is_candidate: impl Fn(&UserSession) -> bool) {
        let candidates = self.0.iter().filter(|(_, session)| is_candidate(session));
        if let Some(id) = candidates.min_by_key(|(_, session)| session.used).map(|(id, _)| *id) {
            self.0.remove(&id);
        }
    }

    /// Returns the user of a session; `None` if there is none with this id, or if it has ended. A session ends when it
    /// is too old or was not used for too long, and when the user, the password or the role is not among `users` any
    /// more.
    pub(crate) fn find_user(
        &mut self,
        id: &TokenHash,
        users: &UserList,
        usage: SessionUse,
        now: Instant,
        wall_now: SystemTime,
    ) -> Option<User> {
        self.0.retain(|_, session| session.is_valid(users, now, wall_now));
        let session = self.0.get_mut(id)?;
        if usage == SessionUse::Active {
            session.used = now;
        }
        Some(session.user.clone())
    }

    /// Ends the session with this id.
    pub(crate) fn end(&mut self, id: &TokenHash) {
        self.0.remove(id);
    }
}

#[cfg(test)]
mod tests {
    use evenkeel_core::sys;

    use super::*;
    use crate::api::access::{Credential, UserRole};

    fn user(name: &str, role: UserRole, secret: &str) -> User {
        let credential = Credential::Token(TokenHash::of(secret));
        User {
            name: name.parse().unwrap(),
            role,
            credential,
            expires_at: None,
            registers: None,
        }
    }

    fn id(number: usize) -> TokenHash {
        TokenHash::of(&number.to_string())
    }

    #[test]
    fn a_session_ends_after_twelve_hours_or_an_hour_without_use() {
        let (began, wall_now) = (sys::now(), sys::wall_now());
        let ada = user("ada", UserRole::Viewer, "x");
        let users = UserList::of(vec![ada.clone()]);
        let minutes = |count: u64| began + Duration::from_secs(60 * count);
        let mut sessions = SessionList::default();
        for (number, every, usage, last) in [
            (1, 59, SessionUse::Active, 59 * 12),
            (2, 10, SessionUse::Automatic, 50),
            (3, 60, SessionUse::Active, 0),
            (4, 61, SessionUse::Active, 0),
        ] {
            sessions.begin(id(number), ada.clone(), began);
            let mut at = 0;
            while sessions
                .find_user(&id(number), &users, usage, minutes(at + every), wall_now)
                .is_some()
            {
                at += every;
            }
            assert_eq!(at, last, "used every {every} minutes: {usage:?}");
        }
    }

    #[test]
    fn a_session_ends_when_the_user_the_password_or_the_role_changes() {
        let (now, wall_now) = (sys::now(), sys::wall_now());
        let ada = user("ada", UserRole::Operator, "x");
        for (users, is_valid) in [
            (vec![user("eve", UserRole::Viewer, "y"), ada.clone()], true),
            (vec![], false),
            (vec![user("eve", UserRole::Operator, "x")], false),
            (vec![user("ada", UserRole::Operator, "y")], false),
            (vec![user("ada", UserRole::Admin, "x")], false),
            (
                vec![User {
                    expires_at: Some(wall_now),
                    ..ada.clone()
                }],
                false,
            ),
        ] {
            let mut sessions = SessionList::default();
            sessions.begin(id(1), ada.clone(), now);
            let found = sessions.find_user(&id(1), &UserList::of(users.clone()), SessionUse::Active, now, wall_now);
            assert_eq!(found.is_some(), is_valid, "{users:?}");
            let again = sessions.find_user(
                &id(1),
                &UserList::of(vec![ada.clone()]),
                SessionUse::Active,
                now,
                wall_now,
            );
            assert_eq!(again.is_some(), is_valid, "a session that has ended does not come back");
        }
    }

    #[test]
    fn the_number_of_sessions_is_limited() {
        let (now, wall_now) = (sys::now(), sys::wall_now());
        let (ada, eve) = (user("ada", UserRole::Viewer, "x"), user("eve", UserRole::Viewer, "y"));
        let users = UserList::of(vec![ada.clone(), eve.clone()]);
        let mut sessions = SessionList::default();
        sessions.begin(id(0), eve, now);
        for number in 1..=SESSIONS_OF_USER_MAX + 1 {
            let later = now + Duration::from_secs(number as u64);
            sessions.begin(id(number), ada.clone(), later);
        }
        let mut is_valid = |number| {
            sessions
                .find_user(&id(number), &users, SessionUse::Active, now, wall_now)
                .is_some()
        };
        assert!(!is_valid(1), "the oldest session of the user ends");
        assert!(is_valid(0) && is_valid(2) && is_valid(SESSIONS_OF_USER_MAX + 1));
    }

    #[test]
    fn a_logout_ends_only_its_session() {
        let (now, wall_now) = (sys::now(), sys::wall_now());
        let ada = user("ada", UserRole::Viewer, "x");
        let users = UserList::of(vec![ada.clone()]);
        let mut sessions = SessionList::default();
        sessions.begin(id(1), ada.clone(), now);
        sessions.begin(id(2), ada, now);
        sessions.end(&id(1));
        let mut is_valid = |number| {
            sessions
                .find_user(&id(number), &users, SessionUse::Active, now, wall_now)
                .is_some()
        };
        assert!(!is_valid(1) && is_valid(2));
    }
}
