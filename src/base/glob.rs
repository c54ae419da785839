//! Redis glob patterns: `*`, `?`, `[abc]`, `[a-z]`, `[^a]`, and `\` before a byte that stands for itself.
//!
//! Matches bytes, with the edge cases of Redis 7's `stringmatchlen`: a `]` right after `[` ends an empty class, which
//! matches nothing; an unclosed class ends with the pattern; the ends of a range may be in either order; a trailing `\`
//! stands for itself.
//!
//! Redis once took exponential time for patterns with many stars (CVE-2022-36021). This matcher backtracks only to the
//! most recent star. That suffices, because the shortest match of everything before it leaves the most text for the
//! rest. Matching takes at most (length of the text)² / 4 steps, whatever the pattern.

use std::task::Poll;

/// A compiled pattern.
#[derive(Clone, Debug)]
pub(crate) struct Glob {
    tokens: Vec<Token>,
    /// The minimum length of a matching text: one byte for each token that is not a star.
    min_len: usize,
}

#[derive(Clone, Debug)]
enum Token {
    /// `*`: zero or more bytes. Consecutive stars are merged.
    Star,
    /// `?`: any one byte.
    Any,
    /// This byte.
    Byte(u8),
    /// One byte of a set.
    Class(Box<Class>),
}

/// A set of bytes: bit `b % 64` of word `b / 64`.
#[derive(Clone, Debug, Default)]
struct Class([u64; 4]);

/// The state of a paused match.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Progress {
    token: usize,
    at: usize,
    /// For backtracking: the token after the most recent star, and the text position where it was last tried.
    retry: Option<(usize, usize)>,
    /// The part of `min_len` that precedes that star. The match fails if the text is too short for the other part.
    passed: usize,
}

/// An allowance of work. One step is about the cost of comparing one byte with a pattern.
#[derive(Debug)]
pub(crate) struct Steps {
    used: usize,
    max: usize,
}

impl Steps {
    pub(crate) fn new(max: usize) -> Steps {
        Steps { used: 0, max }
    }

    /// Work that cannot pause may exceed the allowance.
    pub(crate) fn spend(&mut self, steps: usize) {
        self.used += steps;
    }

    pub(crate) fn used(&self) -> usize {
        self.used
    }

    pub(crate) fn is_spent(&self) -> bool {
        self.used >= self.max
    }
}

impl Glob {
    /// Compiles a pattern. Every byte string is valid.
    pub(crate) fn new(pattern: &[u8]) -> Glob {
        let mut tokens = Vec::with_capacity(pattern.len().min(64));
        let mut rest = pattern;
        while let Some(&first) = rest.split_off_first() {
            let token = match first {
                b'*' if matches!(tokens.last(), Some(Token::Star)) => continue,
                b'*' => Token::Star,
                b'?' => Token::Any,
                b'[' => Token::Class(Box::new(Class::parse(&mut rest))),
                b'\\' => Token::Byte(*rest.split_off_first().unwrap_or(&b'\\')),
                byte => Token::Byte(byte),
            };
            tokens.push(token);
        }
        let min_len = tokens.iter().filter(|t| !matches!(t, Token::Star)).count();
        Glob { tokens, min_len }
    }

    /// Whether the whole text matches.
    pub(crate) fn matches(&self, text: &[u8]) -> bool {
        self.run(text, &mut Progress::default(), || true) == Poll::Ready(true)
    }

    /// Like [`Glob::matches`], but pauses when the steps are spent. To continue, pass the same text and progress.
    pub(crate) fn resume(&self, text: &[u8], progress: &mut Progress, steps: &mut Steps) -> Poll<bool> {
        if steps.is_spent() {
            return Poll::Pending;
        }
        self.run(text, progress, || {
            steps.spend(1);
            !steps.is_spent()
        })
    }

    /// Calls `may_continue` after each step.
    #[inline]
    fn run(
        &self,
        text: &[u8],
        progress: &mut Progress,
        mut may_continue: impl FnMut() -> bool,
    ) -> Poll<bool> {
        if text.len() < self.min_len {
            return Poll::Ready(false);
        }
        let Progress {
            mut token,
            mut at,
            mut retry,
            mut passed,
        } = *progress;
        loop {
            match (self.tokens.get(token), text.get(at)) {
                (None, None) => return Poll::Ready(true),
                (Some(Token::Star), _) => {
                    passed += token - retry.map_or(0, |(after_star, _)| after_star);
                    token += 1;
                    retry = Some((token, at));
                    if token == self.tokens.len() {
                        return Poll::Ready(true);
                    }
                }
                (Some(one), Some(&byte)) if one.matches_byte(byte) => {
                    token += 1;
                    at += 1;
                }
                _ => {
                    let Some((after_star, from)) = retry else {
                        return Poll::Ready(false);
                    };
                    let from = from + 1;
                    if text.len().saturating_sub(from) < self.min_len.saturating_sub(passed) {
                        return Poll::Ready(false);
                    }
                    (token, at) = (after_star, from);
                    retry = Some((after_star, from));
                }
            }
            if !may_continue() {
                *progress = Progress {
                    token,
                    at,
                    retry,
                    passed,
                };
                return Poll::Pending;
            }
        }
    }

    /// The heap memory of the compiled pattern.
    pub(crate) fn memory_bytes(&self) -> usize {
        let classes = self
            .tokens
            .iter()
            .filter(|token| matches!(token, Token::Class(_)));
        self.tokens.capacity() * size_of::<Token>() + classes.count() * size_of::<Class>()
    }

    /// The bytes that every matching text begins with.
    pub(crate) fn prefix(&self) -> Vec<u8> {
        let bytes = self.tokens.iter().map_while(|token| match token {
            Token::Byte(byte) => Some(*byte),
            _ => None,
        });
        bytes.collect()
    }
}

impl Token {
    /// Whether this is a single-byte token that matches `byte`.
    fn matches_byte(&self, byte: u8) -> bool {
        match self {
            Token::Star => false,
            Token::Any => true,
            Token::Byte(expected) => *expected == byte,
            Token::Class(class) => class.contains(byte),
        }
    }
}

impl Class {
    /// Consumes a class from `rest`, which starts after the `[`.
    fn parse(rest: &mut &[u8]) -> Class {
        let negated = rest.starts_with(b"^");
        if negated {
            rest.split_off_first();
        }
        let mut class = Class::default();
        loop {
            let (from, to, after) = match *rest {
                [] => break,
                [b'\\', escaped, after @ ..] => (escaped, escaped, after),
                [b']', after @ ..] => {
                    *rest = after;
                    break;
                }
                [from, b'-', to, after @ ..] => (from.min(to), from.max(to), after),
                [byte, after @ ..] => (byte, byte, after),
            };
            class.insert(*from, *to);
            *rest = after;
        }
        if negated {
            class.0 = class.0.map(|word| !word);
        }
        class
    }

    fn insert(&mut self, from: u8, to: u8) {
        for byte in from..=to {
            if let Some(word) = self.0.get_mut(usize::from(byte / 64)) {
                *word |= 1 << (byte % 64);
            }
        }
    }

    fn contains(&self, byte: u8) -> bool {
        let word = self.0.get(usize::from(byte / 64)).copied().unwrap_or(0);
        (word >> (byte % 64)) & 1 == 1
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::rng::Rng;

    #[test]
    fn table() {
        let rows: &[(&str, &str, bool)] = &[
            ("", "", true),
            ("", "a", false),
            ("a", "", false),
            ("*", "", true),
            ("*", "anything", true),
            ("**", "x", true),
            ("a*", "a", true),
            ("a*", "ba", false),
            ("*a", "ba", true),
            ("*a", "ab", false),
            ("a*b*c", "axxbyyc", true),
            ("a*b*c", "axxbyyd", false),
            ("*ab", "aab", true),
            ("*aab*b", "aaabb", true),
            ("h?llo", "hello", true),
            ("h?llo", "hllo", false),
            ("h[ae]llo", "hallo", true),
            ("h[ae]llo", "hillo", false),
            ("h[^e]llo", "hallo", true),
            ("h[^e]llo", "hello", false),
            ("h[a-c]llo", "hbllo", true),
            ("h[c-a]llo", "hbllo", true),
            ("h[a-c]llo", "hdllo", false),
            ("[a\\-c]", "-", true),
            ("[a\\-c]", "b", false),
            ("[\\]]", "]", true),
            ("[]", "]", false),
            ("[]a", "a", false),
            ("[^]a", "xa", true),
            ("[ab", "b", true),
            ("[ab", "c", false),
            ("[", "[", false),
            ("[^", "x", true),
            ("[a-", "-", true),
            ("[a-]", "]", true),
            ("[a-]", "_", true),
            ("\\*", "*", true),
            ("\\*", "x", false),
            ("\\", "\\", true),
            ("a\\", "a\\", true),
            ("\\?a", "?a", true),
            ("*\\", "x\\", true),
            ("user:*:name", "user:1:2:name", true),
            ("user:*:name", "user:1:nam", false),
        ];
        for (pattern, text, expected) in rows {
            let found = Glob::new(pattern.as_bytes()).matches(text.as_bytes());
            assert_eq!(found, *expected, "{pattern} against {text}");
        }
        assert!(Glob::new(b"[\x80-\xff]").matches(b"\xc3"));
        assert!(!Glob::new(b"[^\x80-\xff]").matches(b"\xc3"));
    }

    #[test]
    fn the_literal_prefix_ends_at_the_first_wildcard() {
        for (pattern, expected) in [
            ("user:*", "user:"),
            ("a\\*b?", "a*b"),
            ("*", ""),
            ("abc", "abc"),
            ("[a]b", ""),
        ] {
            assert_eq!(Glob::new(pattern.as_bytes()).prefix(), expected.as_bytes());
        }
    }

    /// Would take longer than the age of the universe if stars were tried in all combinations.
    #[test]
    fn pathological_patterns_terminate() {
        let text = vec![b'a'; 4096];
        let stars = b"a*".repeat(2000);
        assert!(!Glob::new(&[&stars, &b"b"[..]].concat()).matches(&text));
        assert!(Glob::new(&stars).matches(&text));
        let classes = b"*[a-z]".repeat(2000);
        assert!(!Glob::new(&[&classes, &b"[^a]"[..]].concat()).matches(&text));
        let half = [&b"*"[..], &[b'a'; 2048], b"b"].concat();
        assert!(!Glob::new(&half).matches(&text));
        assert!(Glob::new(&[b'*'; 1 << 20]).matches(&text));
        assert!(!Glob::new(&[b'?'; 1 << 20]).matches(&text));
    }

    /// The plain definition, exponential and all.
    fn naive(pattern: &[u8], text: &[u8]) -> bool {
        match (pattern, text) {
            ([], []) => true,
            ([b'*', rest @ ..], _) => (0..=text.len()).any(|skip| naive(rest, &text[skip..])),
            ([b'?', rest @ ..], [_, after @ ..]) => naive(rest, after),
            ([byte, rest @ ..], [first, after @ ..]) => byte == first && naive(rest, after),
            _ => false,
        }
    }

    #[test]
    fn agrees_with_the_naive_implementation() {
        let mut rng = Rng::new(1);
        for _ in 0..20_000 {
            let mut word = |letters: &[u8], most: u64| -> Vec<u8> {
                let length = rng.below(most);
                let mut letter = || letters[rng.below(letters.len() as u64) as usize];
                (0..length).map(|_| letter()).collect()
            };
            let (pattern, text) = (word(b"ab*?", 8), word(b"ab", 10));
            assert_eq!(
                Glob::new(&pattern).matches(&text),
                naive(&pattern, &text),
                "{pattern:?} {text:?}"
            );
            let (glob, mut progress) = (Glob::new(&pattern), Progress::default());
            let mut single_steps =
                std::iter::repeat_with(|| glob.resume(&text, &mut progress, &mut Steps::new(1)));
            assert_eq!(
                single_steps.find(Poll::is_ready),
                Some(Poll::Ready(glob.matches(&text)))
            );
        }
    }
}
