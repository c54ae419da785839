//! Random requests on keys that only one client uses. Each reply is known, unless a request runs twice, out of order,
//! or in another state of the connection.

use raftline::unstable::base::rng::Rng;

pub(super) struct Pipelines {
    key: String,
    db: usize,
    /// The value of the key in databases 0 and 1.
    counts: [u64; 2],
    name: String,
}

impl Pipelines {
    pub(super) fn new(client: &str) -> Pipelines {
        Pipelines {
            key: format!("own/{client}"),
            db: 0,
            counts: [0; 2],
            name: "nil".into(),
        }
    }

    /// Returns the next few lines of the form `REQUEST -> REPLY`.
    pub(super) fn next(&mut self, rng: &mut Rng) -> String {
        let (key, count) = (&self.key, &mut self.counts[self.db]);
        let value = if *count == 0 {
            "nil".into()
        } else {
            count.to_string()
        };
        let mut increment = || {
            *count += 1;
            *count
        };
        let queued = format!("MULTI -> OK\nGET {key} -> QUEUED\nINCR {key} -> QUEUED");
        match rng.below(20) {
            0 => {
                self.db = 1 - self.db;
                format!("SELECT {} -> OK", self.db)
            }
            1 => {
                let before = std::mem::replace(&mut self.name, format!("n{}", rng.below(1000)));
                format!("CLIENT GETNAME -> {before}\nCLIENT SETNAME {} -> OK", self.name)
            }
            2 => format!("WATCH {key} -> OK\n{queued}\nEXEC -> [{value} {}]", increment()),
            3 => format!(
                "WATCH {key} -> OK\nINCR {key} -> {}\n{queued}\nEXEC -> nil",
                increment()
            ),
            4 => format!("{queued}\nINCR -> -ERR\nEXEC -> -EXECABORT"),
            5 => format!("MULTI -> OK\nGET {key} -> QUEUED\nEXEC -> [{value}]"),
            6 => format!("EVAL_RO return(redis.call('GET',KEYS[1])) 1 {key} -> {value}"),
            7 => format!("EVAL return(redis.call('GET',KEYS[1])) 1 {key} -> {value}"),
            8 => format!(
                "EVAL return(redis.call('INCR',KEYS[1])) 1 {key} -> {}",
                increment()
            ),
            9 => format!(
                "DEL {key}/k -> 0\nSET {key}/k 1 NX -> OK\nSET {key}/k 2 NX -> nil\nGETDEL {key}/k -> 1"
            ),
            10 => format!("KEYS {key}/k -> []\nSET {key}/k 1 -> OK\nDEL {key}/k -> 1"),
            11 => format!(
                "BLPOP {key}/k 0.005 -> nil\nRPUSH {key}/k a -> 1\nLLEN {key}/k -> 1\nBLPOP {key}/k 0 -> [{key}/k a]"
            ),
            12..=15 => format!("GET {key} -> {value}"),
            _ => format!("INCR {key} -> {}", increment()),
        }
    }
}
