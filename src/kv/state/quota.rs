//! Per-user quotas for the tables of leases, sessions and cached replies.
//!
//! A user may add to a table only while it holds less of it than remains free. One user therefore gets at most half
//! of a table, and always leaves about as much for the others as it took, however full the table was before. Nothing
//! is ever evicted. Users with access to all keys are limited by the table's capacity alone.

use crate::kv::state::dedup::cached_reply::{ONCE, SEQ};
use crate::kv::state::timed::{Ledger, Usage};
use crate::kv::{ANSWERS_MAX_BYTES, Code, Error, LEASES_MAX, SESSIONS_MAX, Store, User};

/// A bounded resource that all users share.
#[derive(Clone, Copy, Debug)]
pub(in crate::kv) enum Resource {
    Leases,
    Sessions,
    OnceReplies,
    SeqReplies,
}

impl Resource {
    fn capacity(self) -> u64 {
        match self {
            Resource::Leases => LEASES_MAX as u64,
            Resource::Sessions => SESSIONS_MAX as u64,
            Resource::OnceReplies | Resource::SeqReplies => ANSWERS_MAX_BYTES,
        }
    }

    fn amount(self, usage: Usage) -> u64 {
        match self {
            Resource::Leases | Resource::Sessions => usage.entries,
            Resource::OnceReplies | Resource::SeqReplies => usage.bytes,
        }
    }

    fn free(self, ledger: &Ledger) -> u64 {
        self.capacity().saturating_sub(self.amount(ledger.total()))
    }

    /// The CLI of 0.1.0 matches on "the answers remembered for ONCE".
    fn describe(self, amount: u64) -> String {
        match self {
            Resource::Leases => format!("{amount} leases"),
            Resource::Sessions => format!("{amount} sessions"),
            Resource::OnceReplies => format!("{amount} bytes of the answers remembered for {ONCE}"),
            Resource::SeqReplies => format!("{amount} bytes of the answers remembered for {SEQ}"),
        }
    }

    fn remedy(self) -> &'static str {
        match self {
            Resource::Leases => "find unused leases with LEASE LIST and end them with LEASE REVOKE",
            Resource::Sessions | Resource::SeqReplies => {
                "find unused sessions with SESSION LIST and end them with SESSION CLOSE"
            }
            Resource::OnceReplies => "wait for tokens to expire, shorten the window, or use SEQ",
        }
    }

    /// Describes the quota if `user` may not add to what `owner` holds.
    fn reached_quota(self, ledger: &Ledger, user: &User, owner: &User) -> Option<String> {
        let name = user.name().filter(|_| !user.has_all_keys())?;
        let held = self.amount(ledger.of(owner));
        (held >= self.free(ledger))
            .then(|| format!("user {name} has reached its quota with {}", self.describe(held)))
    }

    /// The `BUSY` error if `user` may not add to what `owner` holds. The two differ for an ownerless session.
    pub(in crate::kv) fn quota_error(self, ledger: &Ledger, user: &User, owner: &User) -> Option<Error> {
        let reached = self.reached_quota(ledger, user, owner)?;
        Some(Error::new(
            Code::Busy,
            format!("{reached}; nothing was done; {}", self.remedy()),
        ))
    }
}

impl Store {
    /// Describes each full table of leases or sessions and each user at a quota, with a remedy. For full tables of
    /// replies, see [`Store::unremembered`].
    pub(crate) fn table_problems(&self) -> Vec<String> {
        let mut problems = Vec::new();
        for (resource, ledger) in [
            (Resource::Leases, self.leases.ledger()),
            (Resource::Sessions, self.sessions.ledger()),
            (Resource::OnceReplies, self.tokens.ledger()),
            (Resource::SeqReplies, self.sessions.ledger()),
        ] {
            let problem = |cause| format!("{cause}: requests for more get BUSY; {}", resource.remedy());
            if resource.free(ledger) > 0 {
                let reached = ledger
                    .owners()
                    .filter_map(|owner| resource.reached_quota(ledger, owner, owner));
                problems.extend(reached.map(problem));
            } else if matches!(resource, Resource::Leases | Resource::Sessions) {
                problems.push(problem(format!(
                    "the table of {} is full",
                    resource.describe(resource.capacity())
                )));
            }
        }
        problems
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kv::Reply;
    use crate::kv::{Command, Control, FeatureLevel, Write};

    fn store() -> Store {
        let mut store = Store::new();
        store.apply_control(1, 0, &Control::RaiseLevel(FeatureLevel::V2));
        store
    }

    fn apply(store: &mut Store, user: &User, command: Command) -> Reply {
        store.apply_write(store.applied() + 1, 0, &Write::from(command).by(user))
    }

    /// Returns how many commands succeed before the first `BUSY`.
    fn fill(store: &mut Store, user: &User, command: impl Fn(u64) -> Command) -> usize {
        let succeeds = |n: &u64| match apply(store, user, command(*n)) {
            Reply::Error(error) => {
                assert_eq!(error.code, Code::Busy, "{error}");
                false
            }
            _ => true,
        };
        (1..200_000).take_while(succeeds).count()
    }

    fn users() -> [User; 3] {
        [
            User::new("app", false),
            User::new("pay", false),
            User::new("ops", true),
        ]
    }

    #[test]
    #[ignore = "slow"]
    fn a_user_leaves_as_many_leases_and_sessions_as_it_takes() {
        let [app, pay, ops] = users();
        for (capacity, create, end_first) in [
            (
                SESSIONS_MAX,
                Command::OpenSession { life_ms: 9 },
                Command::CloseSession { id: 2 },
            ),
            (
                LEASES_MAX,
                Command::GrantLease { ttl_ms: 9 },
                Command::RevokeLease { id: 2 },
            ),
        ] {
            let mut store = store();
            assert_eq!(fill(&mut store, &app, |_| create.clone()), capacity / 2);
            assert!(store.table_problems()[0].starts_with("user app has reached its quota"));
            apply(&mut store, &app, end_first);
            assert_eq!(store.table_problems(), [""; 0]);
            assert_eq!(fill(&mut store, &app, |_| create.clone()), 1);
            assert_eq!(fill(&mut store, &pay, |_| create.clone()), capacity / 4);
            assert_eq!(fill(&mut store, &ops, |_| create.clone()), capacity / 4);
            assert!(store.table_problems()[0].contains("is full"));
        }
    }

    #[test]
    fn a_user_at_its_reply_quota_keeps_its_replies_and_blocks_no_other() {
        let [app, pay, _] = users();
        let mut store = store();
        let command = || Box::new(Command::FlushAll);
        let once = |n: u64| Command::Once {
            token: n.to_string().into(),
            window_ms: 9,
            command: command(),
        };
        let seq = |session, n| Command::Seq {
            session,
            n,
            command: command(),
        };
        for user in [&app, &pay] {
            apply(&mut store, user, Command::OpenSession { life_ms: 9 });
        }
        store.tokens.fill(ANSWERS_MAX_BYTES - 4000);
        assert_eq!(fill(&mut store, &app, once), 10);
        assert_eq!(fill(&mut store, &pay, once), 5);
        assert_eq!(apply(&mut store, &app, once(1)), Reply::Ok);

        store.sessions.fill(ANSWERS_MAX_BYTES - 3 * 4096 - 4000);
        assert_eq!(fill(&mut store, &app, |n| seq(2, n)), 10);
        assert_eq!(fill(&mut store, &pay, |n| seq(3, n)), 5);
        assert_eq!(apply(&mut store, &app, seq(2, 1)), Reply::Ok);
    }
}
