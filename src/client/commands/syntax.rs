//! Derives the argument descriptions of `COMMAND DOCS` from the syntax in a command's spec.
//!
//! A syntax is a space-separated list of upper-case keywords and lower-case placeholders. `[…]` is optional, `a|b` is a
//! choice, and `…` repeats the previous item in the same brackets.

use std::iter::{Copied, Peekable};
use std::slice;

use crate::client::protocol::reply::{map, value};
use crate::kv::Reply;

/// One argument.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Argument {
    /// `key`, `string`, `integer`, `pure-token`, `oneof` or `block`, as Redis names them.
    kind: &'static str,
    name: String,
    /// The keyword before the value, or the keyword itself.
    token: Option<String>,
    is_optional: bool,
    repeats: bool,
    /// The alternatives of a choice, or the items of a block.
    parts: Vec<Argument>,
}

/// The arguments in this syntax, as `COMMAND DOCS` lists them.
pub(super) fn arguments(syntax: &str) -> Reply {
    Reply::List(parse(syntax).iter().map(describe).collect())
}

fn parse(syntax: &str) -> Vec<Argument> {
    let spaced = syntax.replace('[', " [ ").replace(']', " ] ").replace('|', " | ");
    let tokens: Vec<&str> = spaced.split_whitespace().collect();
    sequence(&mut tokens.iter().copied().peekable())
}

type Tokens<'a> = Peekable<Copied<slice::Iter<'a, &'a str>>>;

/// Parses arguments up to the next closing bracket or the end.
fn sequence(tokens: &mut Tokens<'_>) -> Vec<Argument> {
    let mut all: Vec<Argument> = Vec::new();
    while let Some(word) = tokens.next() {
        match word {
            "]" => break,
            "…" => {
                if let Some(last) = all.last_mut() {
                    last.repeats = true;
                }
            }
            "|" => {}
            word => all.push(choice(word, tokens)),
        }
    }
    all
}

/// Parses one argument, or a choice between several.
fn choice(word: &str, tokens: &mut Tokens<'_>) -> Argument {
    let mut parts = vec![single(word, tokens)];
    while tokens.next_if_eq(&"|").is_some() {
        let Some(word) = tokens.next() else { break };
        parts.push(single(word, tokens));
    }
    let names: Vec<&str> = parts.iter().map(|part| part.name.as_str()).collect();
    compound("oneof", names.join("-or-"), parts)
}

/// Combines several arguments into one. A single argument is returned as it is.
fn compound(kind: &'static str, name: String, mut parts: Vec<Argument>) -> Argument {
    if parts.len() == 1 {
        return parts.remove(0);
    }
    Argument {
        kind,
        name,
        parts,
        ..Argument::default()
    }
}

/// Parses an optional block, a keyword with its value, or a value.
fn single(word: &str, tokens: &mut Tokens<'_>) -> Argument {
    if word == "[" {
        let parts = sequence(tokens);
        let name = parts.first().map(|part| part.name.clone()).unwrap_or_default();
        return Argument {
            is_optional: true,
            ..compound("block", name, parts)
        };
    }
    if is_value(word) {
        return value_of(word);
    }
    let token = Some(word.to_owned());
    match tokens.next_if(|next| is_value(next)) {
        Some(next) => Argument {
            token,
            ..value_of(next)
        },
        None => Argument {
            kind: "pure-token",
            name: word.to_ascii_lowercase(),
            token,
            ..Argument::default()
        },
    }
}

fn is_value(word: &str) -> bool {
    word.starts_with(|first: char| first.is_ascii_lowercase() || first.is_ascii_digit())
}

fn value_of(name: &str) -> Argument {
    let kind = match name {
        "key" => "key",
        "n" | "s" | "ms" | "id" | "count" | "cursor" | "seconds" | "milliseconds" => "integer",
        "pattern" => "pattern",
        _ => "string",
    };
    Argument {
        kind,
        name: name.into(),
        ..Argument::default()
    }
}

fn describe(argument: &Argument) -> Reply {
    let mut fields: Vec<(&'static str, Reply)> = vec![
        ("name", value(argument.name.as_str())),
        ("type", value(argument.kind)),
    ];
    if argument.kind == "key" {
        fields.push(("key_spec_index", Reply::Integer(0)));
    }
    if let Some(token) = &argument.token {
        fields.push(("token", value(token.as_str())));
    }
    let flags = [(argument.is_optional, "optional"), (argument.repeats, "multiple")];
    let flags = flags.into_iter().filter(|(is_set, _)| *is_set);
    let flags: Vec<Reply> = flags.map(|(_, flag)| Reply::Text(flag.into())).collect();
    if !flags.is_empty() {
        fields.push(("flags", Reply::set(flags)));
    }
    if !argument.parts.is_empty() {
        let parts = argument.parts.iter().map(describe);
        fields.push(("arguments", Reply::List(parts.collect())));
    }
    map(fields)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The arguments as a text: `kind name`, a token before it, `?` optional, `…` repeats.
    fn shown(syntax: &str) -> String {
        let all = parse(syntax);
        all.iter().map(show).collect::<Vec<_>>().join(", ")
    }

    fn show(argument: &Argument) -> String {
        let parts: Vec<String> = argument.parts.iter().map(show).collect();
        let inner = if parts.is_empty() {
            argument.name.clone()
        } else {
            format!("({})", parts.join(" "))
        };
        let token = argument
            .token
            .as_ref()
            .map(|token| format!("{token} "))
            .unwrap_or_default();
        let optional = if argument.is_optional { "?" } else { "" };
        let repeats = if argument.repeats { "…" } else { "" };
        format!("{token}{}:{inner}{optional}{repeats}", argument.kind)
    }

    #[test]
    fn syntaxes_become_arguments() {
        assert_eq!(shown(""), "");
        assert_eq!(shown("key value"), "key:key, string:value");
        assert_eq!(shown("key …"), "key:key…");
        assert_eq!(
            shown("key [NX|XX|IFEQ old] [EX s|KEEPTTL] [GET]"),
            "key:key, oneof:(NX pure-token:nx XX pure-token:xx IFEQ string:old)?, \
             oneof:(EX integer:s KEEPTTL pure-token:keepttl)?, GET pure-token:get?"
        );
        assert_eq!(
            shown("[2|3 [SETNAME name]]"),
            "block:(oneof:(string:2 string:3) SETNAME string:name?)?"
        );
        assert_eq!(shown("[a [b"), "block:(string:a string:b?)?");
        assert_eq!(shown("] | …"), "");
    }
}
