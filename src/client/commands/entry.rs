//! A command or subcommand as `COMMAND` reports it: its name, arity and flags.

use std::iter::once;

use super::{CommandSpec, Flag, Subcommand};

#[derive(Clone, Debug)]
pub(super) struct Entry {
    /// In lower case, as in `client|id`.
    pub(super) name: String,
    pub(super) spec: &'static CommandSpec,
    sub: Option<&'static Subcommand>,
}

/// Writes that can add data, which the memory limit rejects.
const DENY_OOM: &str = "append bitfield bitop blmove brpoplpush copy decr decrby function|load function|restore \
    geoadd georadius georadiusbymember geosearchstore getset hexpire hexpireat hincrby hincrbyfloat hmset hpexpire \
    hpexpireat hset hsetex hsetnx incr incrby incrbyfloat linsert lmove lpush lpushx lset mset msetex msetnx pfadd \
    pfdebug pfmerge psetex restore restore-asking rpoplpush rpush rpushx sadd sdiffstore set setbit setex setnx \
    setrange sinterstore sort sunionstore xadd xgroup|create xgroup|createconsumer xsetid zadd zdiffstore zincrby \
    zinterstore zrangestore zunionstore";

const ADMIN: &str = "acl|deluser acl|dryrun acl|getuser acl|list acl|log acl|setuser acl|users \
    client|kill client|list client|unblock";

const NO_SCRIPT: &str = "acl auth bgrewriteaof bgsave client config debug discard eval eval_ro evalsha evalsha_ro \
    exec fcall fcall_ro function hello latency module monitor multi psubscribe punsubscribe quit reset role save \
    script shutdown ssubscribe subscribe sunsubscribe unsubscribe unwatch watch";

/// Commands that need no loaded state.
const LOADING: &str = "acl auth client command config discard echo hello info latency monitor multi pubsub quit \
    readonly readwrite reset select slowlog time unwatch";

const SCRIPTS: &str = "eval eval_ro evalsha evalsha_ro fcall fcall_ro";

impl Entry {
    pub(super) fn new(spec: &'static CommandSpec, sub: Option<&'static Subcommand>) -> Entry {
        let name = match sub {
            Some(Subcommand(sub, ..)) => format!("{}|{sub}", spec.name),
            None => spec.name.to_owned(),
        };
        let name = name.to_ascii_lowercase();
        Entry { name, spec, sub }
    }

    /// A command, followed by its subcommands.
    pub(super) fn family(spec: &'static CommandSpec) -> impl Iterator<Item = Entry> {
        let subs = spec.subcommands.iter().map(Some);
        once(None).chain(subs).map(move |sub| Entry::new(spec, sub))
    }

    pub(super) fn is_subcommand(&self) -> bool {
        self.sub.is_some()
    }

    /// As in Redis, `-n` means at least n arguments. That of a subcommand follows from its syntax.
    pub(super) fn arity(&self) -> i32 {
        let Some(Subcommand(_, syntax, _)) = self.sub else {
            return self.spec.arity;
        };
        let (mut count, mut depth) = (2, 0);
        for word in syntax.split_whitespace() {
            depth += word.matches('[').count();
            count += i32::from(depth == 0 && !["|", "…"].contains(&word));
            depth = depth.saturating_sub(word.matches(']').count());
        }
        if syntax.contains(['[', '…']) {
            -count
        } else {
            count
        }
    }

    pub(super) fn runs_script(&self) -> bool {
        self.is_in(SCRIPTS)
    }

    /// In Redis's order, without `movablekeys`.
    pub(super) fn flags(&self) -> impl Iterator<Item = &'static str> {
        let is_help = self.name.ends_with("|help");
        let has = |flag| self.spec.flags.contains(&flag) && !is_help;
        let flags = [
            (has(Flag::Write), "write"),
            (has(Flag::Read), "readonly"),
            (self.is_in(DENY_OOM), "denyoom"),
            (has(Flag::Admin) || self.is_in(ADMIN), "admin"),
            (has(Flag::PubSub), "pubsub"),
            (self.is_in(NO_SCRIPT) && !is_help, "noscript"),
            (has(Flag::Blocking), "blocking"),
            (self.is_in(LOADING) || is_help, "loading"),
            (self.is_in(LOADING) || is_help, "stale"),
            (has(Flag::Fast), "fast"),
            (has(Flag::NoAuth), "no_auth"),
            (self.runs_script(), "no_mandatory_keys"),
            (self.is_in("save shutdown"), "no_multi"),
        ];
        flags
            .into_iter()
            .filter_map(|(is_set, flag)| is_set.then_some(flag))
    }

    /// A command's name in the list also stands for its subcommands.
    fn is_in(&self, names: &str) -> bool {
        names
            .split(' ')
            .any(|name| name == self.name || name.eq_ignore_ascii_case(self.spec.name))
    }
}
