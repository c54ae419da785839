//! Generates seeded commands on collections from the templates in `collection_commands.txt`.
//!
//! In a template, `|` starts an optional group, commas separate alternatives, and the lower-case words that
//! `Generator::expand` knows stand for random arguments.

use fastrand::Rng;

const TEMPLATES: &str = include_str!("collection_commands.txt");

/// A command's name and arguments.
pub type Words = Vec<String>;

/// An endless source of commands on a few keys.
pub struct Generator(Rng);

impl Generator {
    /// The same seed gives the same commands.
    pub fn new(seed: u64) -> Generator {
        Generator(Rng::with_seed(seed))
    }

    /// The commands that the templates cover.
    pub fn names() -> impl Iterator<Item = &'static str> {
        TEMPLATES
            .lines()
            .flat_map(|line| line.split(' ').next().unwrap().split(','))
    }

    /// Commands that fill the keys. Some collections are near the size at which their representation changes.
    pub fn populate(&mut self) -> Vec<Words> {
        let mut commands = vec![self.fill("SET str1 5")];
        let kinds = [
            ("HSET h", "@ value"),
            ("ZADD z", "score @"),
            ("RPUSH l", "@"),
            ("SADD s", "@"),
        ];
        for ((start, element), key) in kinds.into_iter().flat_map(|kind| [(kind, 1), (kind, 2)]) {
            let mut words = self.fill(&format!("{start}{key}"));
            for n in 0..[0, 0, 0, 3, 125, 200][self.0.usize(..6)] {
                words.extend(self.fill(&element.replace('@', &n.to_string())));
            }
            for _ in 0..self.0.u64(..7) {
                words.extend(self.fill(&element.replace('@', "name")));
            }
            commands.push(words);
        }
        commands
    }

    /// A command that follows its syntax, though its keys may have other types.
    pub fn command(&mut self) -> Words {
        let mut groups = self.pick(TEMPLATES.trim_end(), '\n').split(" | ");
        let mut words = self.fill(groups.next().unwrap());
        for group in groups {
            if self.0.bool() {
                words.extend(self.fill(group));
            }
        }
        words
    }

    /// A command with one argument replaced, added or removed.
    pub fn malformed(&mut self) -> Words {
        let mut words = self.command();
        let at = 1 + self.0.usize(..words.len());
        let junk = self.pick(
            "x,nan,1e9999,1.5,(x,9223372036854775808,-9223372036854775808,0",
            ',',
        );
        let removed = at..words.len().min(at + 1);
        words.splice(removed, (self.0.u64(..4) > 0).then(|| junk.to_owned()));
        words
    }

    fn pick<'a>(&mut self, choices: &'a str, separator: char) -> &'a str {
        let choices: Vec<_> = choices.split(separator).collect();
        choices[self.0.usize(..choices.len())]
    }

    fn fill(&mut self, template: &str) -> Words {
        template.split(' ').map(|word| self.expand(word)).collect()
    }

    fn expand(&mut self, alternatives: &str) -> String {
        let choices = match self.pick(alternatives, ',') {
            "hash" | "zset" | "list" | "set" if self.0.u64(..8) == 0 => "key",
            "key" => "h1,z1,l1,s1,str1,other",
            "hash" => "h1,h2",
            "zset" => "z1,z2",
            "list" => "l1,l2",
            "set" => "s1,s2",
            "name" if self.0.u64(..20) == 0 => return "n".repeat([254, 255, 3000][self.0.usize(..3)]),
            "name" => "a,b,ab,1,2,10,-3,,\u{e9}\r\n",
            "value" => "name,1,2,1.5,007",
            "index" => "0,1,1,2,3,-1,-2,-5,100,-300",
            "integer" => "index,index,index,0,-1,9223372036854775807,-9223372036854775808",
            "decimal" => "1,-2,1e2,inf",
            "score" => "0,1,1,2,-1.5,0.1,3e20,1e-7,1700000000.123,inf,-inf",
            "bound" => "score,score,-inf,+inf,(1,(0,(2,(inf,(-inf",
            "edge" => "-,+,-,+,[a,(a,[b,(b,[,(,[10",
            "glob" => "*,a*,?,[0-9]*",
            literal => return literal.to_owned(),
        };
        self.expand(choices)
    }
}
