//! Generates scenarios, and the smaller variants that shrinking tries.

use crate::family::{Args, Templates};

/// The connections that send commands. The first never blocks, so a scenario can always continue.
pub const CLIENTS: usize = 6;

pub const KEYS: [&str; 3] = ["a", "b", "c"];

/// The TTLs that scenarios set, in seconds.
pub const TTLS: [u64; 3] = [4, 10, 1000];

const PLACEHOLDERS: &[(&str, &str)] = &[
    ("%", "a|a|a|b|b|c"),
    ("%ttl", "4|4|10|1000"),
    ("%job", "1|2|3|4|5|6|7|8|9"),
    ("%end", "LEFT|RIGHT"),
    ("%member", "0|0|1|2 x|x|y|z"),
    ("%count", "_; COUNT 1|2"),
    ("%cap", "_; _; MAXLEN 1|2"),
    ("%group", "GROUP g|g|g|h alice|bob"),
];

/// The commands for one type of queue.
struct Queue {
    setup: &'static str,
    waits: &'static str,
    pushes: &'static str,
    others: &'static str,
    length: &'static str,
}

const QUEUES: [Queue; 3] = [
    Queue {
        setup: "",
        waits: "BLPOP|BRPOP % 0; BLPOP|BRPOP % % 0; BLMOVE % % %end %end 0; BRPOPLPUSH % % 0;
            BLMPOP 0 2 % % %end %count",
        pushes: "RPUSH|LPUSH % %job; RPUSH % %job; RPUSH|LPUSH % %job %job _|%job",
        others:
            "LLEN %; LRANGE % 0 -1; LPOP|RPOP % _|2; LTRIM % -1|-2|1 -1; LMOVE % % %end %end; LREM % 0 %job;
            LSET % 0 %job; RPUSHX % %job; SORT % STORE %",
        length: "LLEN %",
    },
    Queue {
        setup: "",
        waits: "BZPOPMIN|BZPOPMAX % _|% 0; BZPOPMIN % 0; BZMPOP 0 2 % % MIN|MAX %count",
        pushes: "ZADD % _|_|NX %member _|%member; ZADD % 0 x; ZINCRBY % %member",
        others:
            "ZCARD %; ZRANGE % 0 -1 WITHSCORES; ZPOPMIN|ZPOPMAX %; ZREM|ZSCORE % x|y; ZREMRANGEBYRANK % 0 -2;
            ZUNIONSTORE % 2 % %",
        length: "ZCARD %",
    },
    Queue {
        setup: "XGROUP CREATE a g $ MKSTREAM; XGROUP CREATE b g $ MKSTREAM; XGROUP CREATE % h $ MKSTREAM;
            EXPIRE a %ttl; EXPIRE b|c %ttl",
        waits:
            "XREADGROUP %group %count BLOCK 0 _|_|NOACK STREAMS % >; XREADGROUP %group BLOCK 0 STREAMS a >;
            XREADGROUP %group %count BLOCK 0 STREAMS a b > >; XREAD %count BLOCK 0 STREAMS % $",
        pushes: "XADD % %cap 1-* job %job",
        others:
            "XLEN %; XRANGE % - +; XPENDING % g; XREADGROUP %group %count STREAMS % >|0; XACK % g 1-0|1-1;
            XDEL % 1-0|1-1; XTRIM % MAXLEN 0|1; XGROUP DESTROY % g|h; XGROUP CREATE % g|h 0|$ MKSTREAM;
            XCLAIM % g carol 0 1-0 1-1",
        length: "XLEN %",
    },
];

const ON_ANY_KEY: &str = "EXPIRE % %ttl; PTTL %; PERSIST|EXISTS|TYPE %; DEL %; EXPIRE % 0;
    RENAME % %; COPY a b|c REPLACE; COPY b|c a REPLACE; INCR n; PUBLISH news %job; DBSIZE|DBSIZE|FLUSHDB";

const ON_TTLS: &str = "EXPIRE % %ttl; PTTL %; PTTL a";

/// Both scripts take commands as arguments.
const CALL: &str = "local function call(line) local args = {} \
    for arg in line:gmatch('%S+') do args[#args + 1] = arg end return redis.pcall(unpack(args)) end";
const ALL: &str =
    "local replies = {} for n, line in ipairs(ARGV) do replies[n] = call(line) end return replies";
const IF_ZERO: &str = "return call(ARGV[1]) == 0 and ARGV[2] and call(ARGV[2])";

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Form {
    Plain,
    /// One command that may block. It is the last of its step.
    Wait,
    Transaction,
    Script,
    /// A script that runs its second command if the first returns 0.
    ScriptIfZero,
}

/// Commands that run atomically.
#[derive(Clone)]
pub struct Unit {
    pub form: Form,
    commands: Vec<Args>,
}

/// What one client sends before the servers are compared again.
#[derive(Clone)]
pub struct Step {
    pub client: usize,
    pub is_pipelined: bool,
    pub units: Vec<Unit>,
}

#[derive(Clone)]
pub struct Scenario {
    /// Also selects the protocol, and the node of each client.
    pub seed: u64,
    pub steps: Vec<Step>,
}

impl Unit {
    pub fn plain(command: Args) -> Unit {
        Unit {
            form: Form::Plain,
            commands: vec![command],
        }
    }

    pub fn requests(&self) -> Vec<Args> {
        let script = |body: &str| {
            let call = ["EVAL".into(), format!("{CALL} {body}").into(), "0".into()];
            vec![
                call.into_iter()
                    .chain(self.lines().map(String::into_bytes))
                    .collect(),
            ]
        };
        match self.form {
            Form::Plain | Form::Wait => self.commands.clone(),
            Form::Transaction => [vec![args("MULTI")], self.commands.clone(), vec![args("EXEC")]].concat(),
            Form::Script => script(ALL),
            Form::ScriptIfZero => script(IF_ZERO),
        }
    }

    pub fn shown(&self) -> String {
        let commands = Vec::from_iter(self.lines()).join("; ");
        match self.form {
            Form::Plain | Form::Wait => commands,
            form => format!("{form:?}({commands})"),
        }
    }

    fn lines(&self) -> impl Iterator<Item = String> {
        self.commands
            .iter()
            .map(|args| String::from_utf8(args.join(&b' ')).unwrap())
    }
}

impl Scenario {
    pub fn generate(seed: u64) -> Scenario {
        let mut templates = Templates::new(seed, PLACEHOLDERS);
        // Lists have the most commands. One scenario in five mixes the types on the same keys.
        let kind = templates.rng.below(5);
        let queues = &QUEUES[[0..1, 0..1, 1..2, 2..3, 0..3][kind as usize].clone()];
        let setup = queues[0].setup.split_terminator(';');
        let units = setup
            .map(|template| Unit::plain(templates.pick(template)))
            .collect();
        let mut steps = vec![Step {
            client: 0,
            is_pipelined: true,
            units,
        }];
        let is_about_ttls = templates.rng.one_in(4);
        let mut generator = Generator {
            templates,
            queues,
            is_about_ttls,
        };
        // A change to a consumer group is a new revision of its stream, which Redis's `WATCH` ignores.
        let watch = if kind < 3 { "WATCH % _|%" } else { "WATCH n" };
        for _ in 0..2 {
            steps.extend((0..=generator.below(4)).map(|_| generator.wait()));
            let watcher = generator.below(CLIENTS);
            let watch = Unit::plain(generator.templates.pick(watch));
            steps.push(generator.step(watcher, vec![watch]));
            let units = (0..=generator.below(7)).map(|_| generator.unit()).collect();
            steps.push(generator.step(0, units));
            let transaction = generator.several(Form::Transaction);
            steps.push(generator.step(watcher, vec![transaction]));
        }
        Scenario { seed, steps }
    }

    /// The number of commands.
    pub fn size(&self) -> usize {
        let units = self.steps.iter().flat_map(|step| &step.units);
        units.map(|unit| unit.commands.len()).sum()
    }

    /// A copy without the command of this index.
    pub fn without(&self, index: usize) -> Scenario {
        let (mut smaller, mut indexes) = (self.clone(), 0..);
        for step in &mut smaller.steps {
            for unit in &mut step.units {
                unit.commands.retain(|_| indexes.next() != Some(index));
            }
            step.units.retain(|unit| !unit.commands.is_empty());
        }
        smaller
    }
}

pub fn args(line: &str) -> Args {
    line.split(' ').map(Vec::from).collect()
}

struct Generator {
    templates: Templates,
    queues: &'static [Queue],
    /// Only pushes and commands on TTLs, which would otherwise seldom meet.
    is_about_ttls: bool,
}

impl Generator {
    fn below(&mut self, bound: usize) -> usize {
        self.templates.rng.below(bound as u64) as usize
    }

    fn queue(&mut self) -> &'static Queue {
        &self.queues[self.below(self.queues.len())]
    }

    fn step(&mut self, client: usize, units: Vec<Unit>) -> Step {
        Step {
            client,
            is_pipelined: self.below(4) > 0,
            units,
        }
    }

    /// Sometimes the client first writes, so that its wait starts while other waiters are being served.
    fn wait(&mut self) -> Step {
        let mut units = Vec::from_iter((self.below(5) == 0).then(|| self.unit()));
        let (client, waits) = (1 + self.below(CLIENTS - 1), self.queue().waits);
        units.push(Unit {
            form: Form::Wait,
            commands: vec![self.templates.pick(waits)],
        });
        self.step(client, units)
    }

    fn unit(&mut self) -> Unit {
        match self.below(10) {
            0 => self.several(Form::Transaction),
            1 => self.several(Form::Script),
            2 => {
                let queue = self.queue();
                let commands = [queue.length, queue.pushes].map(|templates| self.templates.pick(templates));
                Unit {
                    form: Form::ScriptIfZero,
                    commands: commands.into(),
                }
            }
            _ => Unit::plain(self.command()),
        }
    }

    fn several(&mut self, form: Form) -> Unit {
        Unit {
            form,
            commands: (0..=self.below(3)).map(|_| self.command()).collect(),
        }
    }

    fn command(&mut self) -> Args {
        let queue = self.queue();
        let templates = match self.below(4) {
            0 | 1 => queue.pushes,
            _ if self.is_about_ttls => ON_TTLS,
            2 => queue.others,
            _ if self.queues.len() > 1 && self.below(4) == 0 => "SET % text",
            _ => ON_ANY_KEY,
        };
        self.templates.pick(templates)
    }
}
