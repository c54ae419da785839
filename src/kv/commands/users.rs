//! The writes behind `ACL SETUSER` and `ACL DELUSER`. Only connections parse these, so no script can call them.
//!
//! An entry holds the rules and not their result, so that concurrent changes to one user all take effect.

use super::prelude::*;
use crate::kv::state::stored_users::USER_MAX_BYTES;
use crate::kv::{USER_RULES_MAX, UserRule};

/// The work of comparing a rule with those of a user, or of removing a user.
const RULE_WORK: usize = 2048;

operations! {
    writes {
        240 => V3("ACL SETUSER") SetUser { name: Bytes, rules: Vec<UserRule> } in Scope::Everything, ADDS_NO_DATA;
        241 => V3("ACL DELUSER") DeleteUsers { names: Vec<Bytes> } in Scope::Everything, ONLY_REMOVES;
        // The same change, as releases 0.1.3 to 0.1.7 log it if it has a rule of level 4.
        242 => V4("ACL SETUSER with these rules") SetUserV4 { change: SetUser } in Scope::Everything, ADDS_NO_DATA;
    }
    reads {}
}

struct_field!(SetUser: name, rules);

/// Users have their own bounds, and a password must be revocable when memory or the disks are full.
impl WriteOp for SetUser {
    fn cost(&self, _: Db<'_>, _: bool) -> Cost {
        Cost::new(0, USER_MAX_BYTES + self.rules.len() * RULE_WORK)
    }

    fn validation_error(&self, _: &SizeLimits) -> Option<Reply> {
        let is_long = self.rules.len() > USER_RULES_MAX || self.rules.size_hint() > USER_MAX_BYTES;
        is_long
            .then(|| err("one ACL SETUSER can have at most 2048 rules and 64 KiB; nothing was done").into())
    }

    fn run(&self, db: &mut DbMut<'_>, _: &mut Budget, _: &User) -> Result<Reply, Error> {
        db.store_mut().evict_waiting_moves();
        match db.store_mut().set_user(&self.name, &self.rules) {
            Ok(()) => Ok(Reply::Ok),
            Err(problem) => Err(err(format!("Error in ACL SETUSER: {problem}; nothing was done"))),
        }
    }

    fn describe(&self, line: &mut Line) {
        line.word("ACL SETUSER").string(&self.name).word("(rules hidden)");
    }
}

impl WriteOp for SetUserV4 {
    fn cost(&self, db: Db<'_>, is_next: bool) -> Cost {
        self.change.cost(db, is_next)
    }

    fn validation_error(&self, limits: &SizeLimits) -> Option<Reply> {
        self.change.validation_error(limits)
    }

    fn run(&self, db: &mut DbMut<'_>, budget: &mut Budget, user: &User) -> Result<Reply, Error> {
        self.change.run(db, budget, user)
    }

    fn describe(&self, line: &mut Line) {
        WriteOp::describe(&self.change, line);
    }
}

impl WriteOp for DeleteUsers {
    fn cost(&self, _: Db<'_>, _: bool) -> Cost {
        Cost::new(0, self.names.len() * RULE_WORK)
    }

    fn run(&self, db: &mut DbMut<'_>, _: &mut Budget, _: &User) -> Result<Reply, Error> {
        let store = db.store_mut();
        store.evict_waiting_moves();
        Ok(integer(
            self.names.iter().filter(|name| store.delete_user(name)).count(),
        ))
    }

    fn describe(&self, line: &mut Line) {
        line.word("ACL DELUSER").strings(&self.names);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kv::{Control, FeatureLevel, LogEntry, Restore, Store, Write};

    fn run(store: &mut Store, mutation: impl Into<Mutation>) -> Reply {
        let entry = LogEntry::Write(Write::new(mutation.into(), None)).encode(0);
        store.replay(store.applied() + 1, entry).unwrap()
    }

    fn set(name: &str, rules: impl IntoIterator<Item = UserRule>) -> SetUser {
        let (name, rules) = (name.to_owned().into(), rules.into_iter().collect());
        SetUser { name, rules }
    }

    fn password(n: usize) -> UserRule {
        UserRule::AddPassword(n.to_string().into())
    }

    #[test]
    fn users_are_hashed_and_survive_flushall_and_snapshots() {
        let mut store = Store::at_latest_level();
        let empty = store.hash();
        run(&mut store, set("a", [password(1), UserRule::Key("a*".into())]));
        let before = store.hash();
        run(&mut store, set("a", [password(2)]));
        run(&mut store, set("b", [UserRule::Databases(vec![DbIndex::ZERO])]));
        run(&mut store, Mutation::parse("FLUSHALL"));
        assert!(before != empty && before != store.hash());
        assert_eq!(store.view().recompute_hash(), store.hash());

        let mut restore = Restore::new();
        store
            .view()
            .chunks_of(5)
            .for_each(|chunk| restore.push(chunk).unwrap());
        let mut restored = restore.finish().unwrap();
        assert!(restored.users().iter().eq(store.users().iter()));
        let user = restored.users().get(b"a").unwrap();
        assert_eq!((user.hashes.len(), user.keys.len(), user.created), (2, 1, 1));

        let names = ["a", "b", "a", "c"].map(Bytes::from).into();
        assert_eq!(run(&mut restored, DeleteUsers { names }), Reply::Integer(2));
        assert_eq!(restored.hash(), empty);
    }

    #[test]
    fn a_change_that_exceeds_a_bound_has_no_effect() {
        let mut store = Store::at_latest_level();
        let key = |n: usize| UserRule::Key(n.to_string().into());
        let long = |byte| UserRule::Channel(vec![byte; 40_000].into());
        run(&mut store, set("a", (0..32).map(password).chain([long(b'a')])));
        run(&mut store, set("a", (0..2000).map(key)));
        let before = store.hash();
        for (change, expected) in [
            (set("a", [key(2001), password(32)]), "32 passwords"),
            (set("a", (2000..2048).map(key)), "2048 patterns"),
            (set("a", [long(b'b')]), "at most 64 KiB"),
            (set("b", (0..2049).map(key)), "2048 rules"),
            (set("", []), "1 to 256 bytes"),
        ] {
            let reply = run(&mut store, change);
            assert!(
                matches!(&reply, Reply::Error(error) if error.text.contains(expected)),
                "{reply:?}"
            );
            assert_eq!(store.hash(), before);
        }
        let mut add = |n: usize| run(&mut store, set(&n.to_string(), [long(b'a')])) == Reply::Ok;
        assert!((0..200).all(&mut add) && !(200..220).all(&mut add));
    }

    #[test]
    fn a_change_of_level_4_has_the_same_effect() {
        let (mut old, mut new) = (Store::at_latest_level(), Store::at_latest_level());
        let change = || set("a", [password(1), UserRule::Command("-select".into())]);
        assert_eq!(run(&mut old, change()), Reply::Ok);
        assert_eq!(run(&mut new, SetUserV4 { change: change() }), Reply::Ok);
        assert_eq!(old.hash(), new.hash());
    }

    #[test]
    fn a_user_records_which_rules_were_set_below_level_9() {
        let change = |name, rules: &'static str| {
            set(
                name,
                rules
                    .split_whitespace()
                    .map(|rule| UserRule::Command(rule.into())),
            )
        };
        let mut store = Store::at_level(FeatureLevel::V8);
        for (name, rules) in [
            ("kept", "+get"),
            ("changed", "+@read -get"),
            ("empty", ""),
            ("reset", "+get"),
        ] {
            run(&mut store, change(name, rules));
        }
        assert_eq!(
            store.users().get(b"changed").unwrap().commands,
            ["+@read", "-get"]
        );
        store.apply_control(store.applied() + 1, 0, &Control::RaiseLevel(FeatureLevel::V9));
        for (name, rules, old, new) in [
            ("kept", "", Some("+get"), ""),
            (
                "changed",
                "-@read +set +@read",
                Some("+@read -get"),
                "+set +@read",
            ),
            ("empty", "+get", Some("-@all"), "+get"),
            ("reset", "-@all +set", None, "+set"),
            ("new", "", None, ""),
        ] {
            run(&mut store, change(name, rules));
            let joined = |rules: &[Bytes]| String::from_utf8(rules.join(&b' ')).unwrap();
            let (before, since) = store.users().get(name.as_bytes()).unwrap().commands_by_level();
            assert_eq!(
                (before.map(joined).as_deref(), &*joined(since)),
                (old, new),
                "{name}"
            );
        }
    }
}
