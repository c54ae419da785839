//! The register operations as scripts. Each reads the key and decides in Lua, so a script that sees a stale or
//! uncommitted state makes the history nonlinearizable.

use raftline::unstable::base::rng::Rng;

use crate::simulator::request::{Arguments, arguments};
use support::linearizable::Action;

/// A conditional write that fails stores its value elsewhere, because the checker looks for every value in the log.
const REGISTER: &str = "
    local key, action, new, expected = KEYS[1], ARGV[1], ARGV[2], ARGV[3]
    local old = redis.call('GET', key)
    local function run()
        if action == 'get' then return old end
        if action == 'incr' then
            redis.call('SET', key, (old or 0) + 1)
            return (old or 0) + 1
        end
        local matches = expected == 'any' or expected == (old or 'absent')
        if action == 'delete' then return matches and redis.call('DEL', key) or 0 end
        local status = redis.call('SET', matches and key or 'rejected', new)
        if action == 'exchange' then return old end
        return matches and status
    end
    local result = run()
    string.rep(string.rep('x', 1024), ARGV[4])
    return result";

/// How a script is sent and how it runs. A retry must use the same form.
#[derive(Clone, Copy, Debug)]
pub struct Form {
    /// It exceeds the memory of its slice after it has written, and runs again on the worker.
    is_slow: bool,
    /// A read is sent as `EVAL_RO`, for the client's own node. Otherwise the leader finds that it needs no entry.
    pub declares_reads: bool,
}

impl Form {
    pub fn any(rng: &mut Rng) -> Form {
        Form {
            is_slow: rng.one_in(8),
            declares_reads: rng.one_in(3),
        }
    }
}

/// The script for one key.
pub fn command(action: Action, key: &str, form: Form) -> Arguments {
    let (name, new, expected) = match action {
        Action::Get => ("get", 0, "any".into()),
        Action::Incr => ("incr", 0, "any".into()),
        Action::Set(new) => ("set", new, "any".into()),
        Action::Create(new) => ("set", new, "absent".into()),
        Action::Swap { old, new } => ("set", new, old.to_string()),
        Action::Exchange(new) => ("exchange", new, "any".into()),
        Action::Delete => ("delete", 0, "any".into()),
        Action::DeleteIf(old) => ("delete", 0, old.to_string()),
    };
    let eval = if action == Action::Get && form.declares_reads {
        "EVAL_RO"
    } else {
        "EVAL"
    };
    let kibibytes = if form.is_slow { "2100" } else { "0" };
    let new = new.to_string();
    arguments(&[eval, REGISTER, "1", key, name, &new, &expected, kibibytes])
}
