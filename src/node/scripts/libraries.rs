//! `FUNCTION LOAD` and `FUNCTION RESTORE`: runs the top level of each library, and logs the code with its functions.

use std::sync::Arc;

use bytes::Bytes;

use super::calls::Calls;
use super::evaluate::Failure;
use crate::kv::{
    AddLibraries, Library, LoadPolicy, Reply, Statement, check_library_capacity, err, library_codes,
};
use crate::script;

pub(crate) fn load(calls: &mut Calls<'_, '_>, code: Bytes, policy: LoadPolicy) -> Result<Reply, Failure> {
    let name = script::library_name(&code).map_err(Failure::Rejected)?;
    if policy == LoadPolicy::Append && calls.draft.store().has_library(&name) {
        let text = format!("Library '{}' already exists", name.escape_ascii());
        return Err(Failure::Rejected(err(text)));
    }
    calls.timer.set_loading(true);
    let result = add(calls, vec![code], policy);
    calls.timer.set_loading(false);
    result.map(|()| Reply::Value(name))
}

pub(crate) fn restore(
    calls: &mut Calls<'_, '_>,
    payload: &[u8],
    policy: LoadPolicy,
) -> Result<Reply, Failure> {
    // In a slice, decoding may fail only because the budget is small.
    let failure = if calls.timer.is_slice() {
        Failure::Aborted
    } else {
        Failure::Rejected
    };
    let codes = library_codes(payload, calls.timer.slice_work()).map_err(failure)?;
    add(calls, codes, policy).map(|()| Reply::Ok)
}

fn add(calls: &mut Calls<'_, '_>, codes: Vec<Bytes>, policy: LoadPolicy) -> Result<(), Failure> {
    let (mut libraries, mut bytes) = (Vec::new(), 0);
    for code in codes {
        calls.timer.poll().map_err(Failure::Aborted)?;
        let name = script::library_name(&code).map_err(Failure::Rejected)?;
        let functions = script::register(&code, calls.timer.budget(), calls).map_err(Failure::Aborted)?;
        let library = Library::new(name, code, functions.map_err(Failure::Rejected)?);
        let library = library.map_err(|problem| Failure::Rejected(err(problem)))?;
        // A little code can register long descriptions.
        bytes += library.bytes();
        check_library_capacity(bytes, 0).map_err(Failure::Rejected)?;
        libraries.push(Arc::new(library));
    }
    let write = Statement::Write(AddLibraries { libraries, policy }.into());
    match calls
        .timer
        .command(|| calls.draft.execute(write))
        .map_err(Failure::Aborted)?
    {
        Reply::Error(error) => Err(Failure::Rejected(error)),
        _ => Ok(()),
    }
}
