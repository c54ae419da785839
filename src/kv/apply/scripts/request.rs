//! A request that needs the leader's interpreter. It is forwarded like any write, but never logged.

use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use crate::kv::apply::encoding::{EXTENDED_SCRIPT_REQUEST, SCRIPT_REQUEST};
use crate::kv::codec::Field;
use crate::kv::codec::fields::Reader;
use crate::kv::ops::flags::{ONLY_REMOVES, OpFlags, RETURNS_VALUES};
use crate::kv::ops::{Feature, Operation};
use crate::kv::{
    FeatureLevel, Malformed, Mutation, Reporting, Scope, ScriptAction, ScriptRequest, Sha, Statement, Store,
    Write,
};

impl ScriptRequest {
    pub(in crate::kv) fn decode(reader: &mut Reader) -> Result<Mutation, Malformed> {
        Ok(Mutation::Script(Box::new(ScriptRequest::read(reader)?)))
    }

    /// The fields of feature level 3 precede an ordinary request.
    pub(in crate::kv) fn decode_extended(reader: &mut Reader) -> Result<Mutation, Malformed> {
        let (is_select_rejected, function) = (reader.field()?, reader.field()?);
        let (reporting, tag) = (reader.field()?, reader.byte()?);
        let request = ScriptRequest {
            is_select_rejected,
            function,
            reporting,
            ..ScriptRequest::read(reader)?
        };
        if tag != SCRIPT_REQUEST || !request.is_extended() {
            return Err(reader.malformed("invalid script request"));
        }
        Ok(Mutation::Script(Box::new(request)))
    }

    fn read(reader: &mut Reader) -> Result<ScriptRequest, Malformed> {
        Ok(ScriptRequest {
            action: reader.field()?,
            id: Sha(reader.field()?),
            keys: reader.field()?,
            args: reader.field()?,
            source: reader.field()?,
            grants: reader.field()?,
            ..ScriptRequest::default()
        })
    }

    fn is_extended(&self) -> bool {
        self.is_select_rejected || self.function.is_some() || self.reporting != Reporting::default()
    }

    /// Encodes what a retry has in common with the first attempt, on any connection and as `EVAL` or `EVALSHA`.
    fn encode_identity(&self, out: &mut Vec<u8>) {
        if let Some(name) = &self.function {
            out.push(EXTENDED_SCRIPT_REQUEST);
            name.encode(out);
        }
        self.encode_call(out);
    }

    fn encode_call(&self, out: &mut Vec<u8>) {
        out.push(SCRIPT_REQUEST);
        self.action.encode(out);
        self.id.0.encode(out);
        self.keys.encode(out);
        self.args.encode(out);
    }
}

impl Operation for ScriptRequest {
    fn feature(&self) -> Option<Feature> {
        let (level, name) = match self.action {
            _ if self.function.is_some() => (FeatureLevel::V3, "FCALL"),
            ScriptAction::Eval | ScriptAction::EvalReadOnly => (FeatureLevel::V2, "EVAL"),
            ScriptAction::Load | ScriptAction::Kill => (FeatureLevel::V2, "SCRIPT"),
            ScriptAction::Decode => (FeatureLevel::V4, "a transaction of this size"),
            _ => (FeatureLevel::V3, "FUNCTION"),
        };
        let level = if self.is_extended() {
            FeatureLevel::V3
        } else {
            level
        };
        Some(Feature { level, name })
    }

    fn scope(&self) -> Scope<'_> {
        match self.action {
            ScriptAction::Eval | ScriptAction::EvalReadOnly | ScriptAction::Load => Scope::Keys(&self.keys),
            _ => Scope::Everything,
        }
    }

    /// The request passes the checks of memory and disk space. The leader applies them to its effects.
    fn flags(&self) -> OpFlags {
        ONLY_REMOVES | RETURNS_VALUES
    }

    fn size_hint(&self) -> usize {
        let lists = self.keys.size_hint() + self.args.size_hint();
        self.id.0.len()
            + lists
            + self.source.size_hint()
            + self.function.size_hint()
            + self.grants.size_hint()
    }

    fn encode(&self, out: &mut Vec<u8>) {
        if self.is_extended() {
            out.push(EXTENDED_SCRIPT_REQUEST);
            self.is_select_rejected.encode(out);
            self.function.encode(out);
            self.reporting.encode(out);
        }
        self.encode_call(out);
        self.source.encode(out);
        self.grants.encode(out);
    }
}

impl Store {
    /// Whether a read-only script needs no entry, which would add its source to the cache.
    pub(crate) fn runs_without_entry(&self, request: &Write) -> bool {
        let is_cached =
            |script: &ScriptRequest| script.source.is_none() || self.has_script(&script.id, false);
        request.mutation.first_script().is_some_and(is_cached)
    }
}

impl Mutation {
    /// Whether it is a script request, or a transaction that contains one.
    #[inline]
    pub(crate) fn has_script(&self) -> bool {
        self.first_script().is_some()
    }

    #[inline]
    pub(crate) fn first_script(&self) -> Option<&ScriptRequest> {
        match self {
            Mutation::Script(request) => Some(&**request),
            Mutation::Transaction { steps, .. } => steps.iter().find_map(|step| match step {
                Statement::Write(Mutation::Script(request)) => Some(&**request),
                _ => None,
            }),
            Mutation::Set(_) | Mutation::Op(_) => None,
        }
    }

    #[inline]
    pub(crate) fn first_script_mut(&mut self) -> Option<&mut ScriptRequest> {
        match self {
            Mutation::Script(request) => Some(&mut **request),
            Mutation::Transaction { steps, .. } => steps.iter_mut().find_map(|step| match step {
                Statement::Write(Mutation::Script(request)) => Some(&mut **request),
                _ => None,
            }),
            Mutation::Set(_) | Mutation::Op(_) => None,
        }
    }

    pub(crate) fn kills_script(&self) -> bool {
        matches!(self, Mutation::Script(request) if request.action == ScriptAction::Kill)
    }

    /// Whether it is a single script that may not write.
    #[inline]
    pub(crate) fn is_read_only_script(&self) -> bool {
        matches!(self, Mutation::Script(request) if request.action == ScriptAction::EvalReadOnly)
    }

    /// Tells its scripts that the connection's last `SELECT` failed.
    #[cold]
    pub(crate) fn mark_select_rejected(&mut self) {
        match self {
            Mutation::Script(request) => request.is_select_rejected = true,
            Mutation::Transaction { steps, .. } => {
                for step in steps {
                    if let Statement::Write(write) = step {
                        write.mark_select_rejected();
                    }
                }
            }
            Mutation::Set(_) | Mutation::Op(_) => {}
        }
    }

    /// Whether it affects other users' scripts or functions, as `SCRIPT FLUSH` and `FUNCTION LOAD` do.
    #[inline]
    pub(crate) fn administers_scripts(&self) -> bool {
        !matches!(self, Mutation::Set(_))
            && matches!(self.scope(), Scope::Everything)
            && self
                .feature()
                .is_some_and(|feature| matches!(feature.name, "SCRIPT" | "FUNCTION"))
            && !self.asks_for_function_stats()
    }

    pub(crate) fn asks_for_function_stats(&self) -> bool {
        matches!(self, Mutation::Script(request) if request.action == ScriptAction::Stats)
    }

    /// A hash of which scripts and functions it calls, without their arguments.
    pub(crate) fn code_hash(&self) -> u64 {
        let steps = self.steps().iter().filter_map(Statement::mutation);
        steps.chain([self]).fold(0, |hash, step| match step {
            Mutation::Script(request) => {
                xxh3_64_with_seed(request.function.as_deref().unwrap_or(&request.id.0), hash)
            }
            _ => hash,
        })
    }

    /// Identifies a mutation with scripts for `ONCE` and `SEQ`.
    pub(super) fn script_fingerprint(&self) -> u64 {
        let mut out = vec![self.steps().is_empty().into()];
        if let Mutation::Script(request) = self {
            request.encode_identity(&mut out);
        }
        for step in self.steps() {
            out.push(step.mutation().is_some().into());
            match step {
                Statement::Write(Mutation::Script(request)) => request.encode_identity(&mut out),
                Statement::Write(mutation) => mutation.encode(&mut out),
                Statement::Read(read) => read.op().encode(&mut out),
            }
        }
        xxh3_64(&out)
    }
}
