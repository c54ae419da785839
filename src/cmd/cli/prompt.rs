//! The interactive prompt. Ctrl-C interrupts the running command or discards the line; Ctrl-D or `exit` quits.

use std::borrow::Cow;
use std::env;
use std::io::{self, Write};
use std::path::PathBuf;

use bytes::Bytes;
use rustyline::completion::Completer;
use rustyline::error::ReadlineError;
use rustyline::highlight::Highlighter;
use rustyline::hint::Hinter;
use rustyline::history::FileHistory;
use rustyline::validate::Validator;
use rustyline::{CompletionType, Config, Context, Editor, Helper};

use super::syntax::Syntax;
use super::{Shell, Stop, execute, feed, history, input};
use crate::base::words::plain_error;
use crate::cmd::remote::{Reply, name};
use crate::cmd::{Failure, say};

/// How many lines the history keeps.
const HISTORY_MAX_LINES: usize = 1000;

/// Provides completion and hints for the line being typed.
struct Completion {
    syntax: Syntax,
    /// Whether to show the remaining arguments in grey.
    hints: bool,
}

/// The line editor and its history file.
struct Prompt {
    editor: Editor<Completion, FileHistory>,
    history: Option<PathBuf>,
}

/// Reads and executes commands until the user quits.
pub(super) fn run(mut shell: Shell) -> Result<(), Failure> {
    let completion = Completion {
        syntax: shell.syntax()?,
        hints: env::var_os("NO_COLOR").is_none() && env::var_os("TERM").is_none_or(|term| term != "dumb"),
    };
    let mut prompt = Prompt::open(completion)?;
    say(format_args!(
        "raftline {} at {}. HELP lists the commands, Tab completes, Ctrl-D exits.",
        env!("CARGO_PKG_VERSION"),
        shell.caller.address()
    ));
    loop {
        let typed = match prompt.editor.readline(&shell.prompt_text()) {
            Ok(typed) => typed,
            Err(ReadlineError::Interrupted) => continue,
            Err(ReadlineError::Eof) => return shell.finish(),
            Err(error) => return Err(error.into()),
        };
        // Pasted text can have several lines.
        for line in typed.lines() {
            if shell.typed(line, &mut prompt)? {
                return shell.finish();
            }
        }
    }
}

impl Shell {
    /// Executes a line, and returns whether to quit.
    fn typed(&mut self, line: &str, prompt: &mut Prompt) -> Result<bool, Failure> {
        let args = match input::parse(line.as_bytes()) {
            Ok(args) => args,
            Err(error) => {
                self.caller.not_executed(line.as_bytes());
                // A malformed AUTH contains a password too.
                let args: Vec<Bytes> = line
                    .split_whitespace()
                    .map(|arg| arg.to_string().into())
                    .collect();
                prompt.keep(line, &args);
                say(format_args!("(error) {error}"));
                return Ok(false);
            }
        };
        let Some((first, rest)) = args.split_first() else {
            return Ok(false);
        };
        prompt.keep(line, &args);
        match first.to_ascii_lowercase().as_slice() {
            b"exit" | b"quit" if rest.is_empty() => return Ok(true),
            b"clear" if rest.is_empty() => prompt.clear(),
            b"?" => self.interruptible(&[&[Bytes::from_static(b"HELP")], rest].concat())?,
            _ => self.interruptible(&args)?,
        }
        Ok(false)
    }

    /// Executes a command unless Ctrl-C interrupts it.
    fn interruptible(&mut self, args: &[Bytes]) -> Result<(), Failure> {
        let ended = self.runtime.block_on(async {
            tokio::select! {
                ended = execute(&mut self.caller, args, self.style, self.reach) => Some(ended),
                _ = tokio::signal::ctrl_c() => None,
            }
        });
        match ended {
            Some(Ok(_) | Err(Stop::OutputClosed)) => {}
            Some(Err(Stop::Unreachable(error))) => say(plain_error(&format!("(error) {error}"))),
            Some(Err(Stop::Failed(error))) => return Err(Failure::Work(error)),
            None => {
                say(if feed::is_stream(args) {
                    ""
                } else {
                    "\n(interrupted; the command may have been executed)"
                });
                self.caller.abandon();
                self.caller.not_executed(&name(args));
            }
        }
        Ok(())
    }

    /// The text of the prompt.
    fn prompt_text(&self) -> String {
        let address = self.caller.address();
        let database = match self.caller.database() {
            Some(0) => String::new(),
            Some(database) => format!("[{database}]"),
            None => "[?]".into(),
        };
        match (self.caller.is_connected(), self.caller.awaits_exec()) {
            (_, true) => format!("{address}{database}(TX)> "),
            (true, false) => format!("{address}{database}> "),
            (false, false) => format!("not connected{database}> "),
        }
    }

    /// Gets the syntax of all commands from the server.
    fn syntax(&mut self) -> Result<Syntax, Failure> {
        let mut syntax = Syntax::default();
        for line in self.help(&[])? {
            syntax.add(&line);
        }
        for name in syntax.with_subcommands() {
            // The first line is that command's own.
            for line in self.help(&[Bytes::from(name)])?.iter().skip(1) {
                syntax.add(line);
            }
        }
        Ok(syntax)
    }

    /// Returns the lines of HELP, or none if the reply is not an array.
    fn help(&mut self, of: &[Bytes]) -> Result<Vec<String>, Failure> {
        let args = [&[Bytes::from_static(b"HELP")], of].concat();
        let reply = self.runtime.block_on(self.caller.call(&args))?;
        let Reply::List(lines) = reply else {
            return Ok(Vec::new());
        };
        let lines = lines.iter().filter_map(Reply::as_string);
        Ok(lines
            .map(|line| String::from_utf8_lossy(line).into_owned())
            .collect())
    }
}

impl Prompt {
    fn open(completion: Completion) -> Result<Prompt, ReadlineError> {
        let config = Config::builder()
            .max_history_size(HISTORY_MAX_LINES)?
            .history_ignore_space(true)
            .completion_type(CompletionType::List)
            .build();
        let mut editor = Editor::with_config(config)?;
        editor.set_helper(Some(completion));
        let history = history::path().filter(|path| match history::prepare(path) {
            Ok(()) => true,
            Err(error) => {
                writeln!(
                    io::stderr(),
                    "(history disabled: cannot open {}: {error})",
                    path.display()
                )
                .ok();
                false
            }
        });
        if let Some(path) = &history {
            // An unreadable history is not worth an error: start with an empty one.
            editor.load_history(path).ok();
        }
        Ok(Prompt { editor, history })
    }

    fn clear(&mut self) {
        self.editor.clear_screen().ok();
    }

    /// Saves a line to the history immediately, because the process may be killed.
    fn keep(&mut self, line: &str, args: &[Bytes]) {
        let is_new = !crate::client::has_secret(args)
            && self.editor.add_history_entry(line.trim_end()).unwrap_or(false);
        if let Some(path) = self.history.as_ref().filter(|_| is_new) {
            self.editor.append_history(path).ok();
        }
    }
}

impl Helper for Completion {}

impl Validator for Completion {}

impl Completer for Completion {
    type Candidate = String;

    fn complete(&self, line: &str, at: usize, _: &Context<'_>) -> rustyline::Result<(usize, Vec<String>)> {
        let (start, mut found) = self.syntax.complete(line.get(..at).unwrap_or_default());
        if let [only] = found.as_mut_slice() {
            only.push(' ');
        }
        Ok((start, found))
    }
}

impl Hinter for Completion {
    type Hint = String;

    fn hint(&self, line: &str, at: usize, _: &Context<'_>) -> Option<String> {
        (self.hints && at == line.len()).then(|| self.syntax.hint(line))?
    }
}

impl Highlighter for Completion {
    fn highlight_hint<'h>(&self, hint: &'h str) -> Cow<'h, str> {
        Cow::Owned(format!("\x1b[90m{hint}\x1b[0m"))
    }
}
