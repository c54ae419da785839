//! The optional first line of a script: `#!lua flags=no-writes,allow-oom`.

use crate::base::escape::excerpt;
use crate::kv::{Code, Error};

/// What a script declares about itself. The caller enforces it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Flags {
    pub has_shebang: bool,
    pub no_writes: bool,
}

impl Flags {
    pub(crate) fn of(source: &[u8]) -> Result<Flags, Error> {
        Flags::split(source).map(|(flags, _)| flags)
    }

    /// Also returns the Lua code. It keeps the shebang's line break, so that line numbers stay right.
    pub(super) fn split(source: &[u8]) -> Result<(Flags, &[u8]), Error> {
        let mut flags = Flags {
            has_shebang: source.starts_with(b"#!"),
            ..Flags::default()
        };
        if !flags.has_shebang {
            return Ok((flags, source));
        }
        let end = memchr::memchr(b'\n', source).ok_or(Error::new(Code::Err, "Invalid script shebang"))?;
        let (line, code) = source.split_at(end);
        let mut options = line
            .split(u8::is_ascii_whitespace)
            .filter(|option| !option.is_empty());
        if let Some(engine) = options.next().filter(|engine| engine != b"#!lua") {
            return Err(invalid("Unexpected engine in script shebang", engine));
        }
        for option in options {
            match option.strip_prefix(b"flags=") {
                None => return Err(invalid("Unknown lua shebang option", option)),
                Some([]) => {}
                Some(names) => names
                    .split(|&byte| byte == b',')
                    .try_for_each(|name| flags.set(name))?,
            }
        }
        Ok((flags, code))
    }

    fn set(&mut self, name: &[u8]) -> Result<(), Error> {
        match name {
            b"no-writes" => self.no_writes = true,
            // The memory limit always applies, scripts never see stale data, and there is only one shard.
            b"allow-oom" | b"allow-stale" | b"no-cluster" | b"allow-cross-slot-keys" => {}
            _ => return Err(invalid("Unexpected flag in script shebang", name)),
        }
        Ok(())
    }
}

fn invalid(problem: &str, text: &[u8]) -> Error {
    Error::new(Code::Err, format!("{problem}: {}", excerpt(text, 128)))
}
