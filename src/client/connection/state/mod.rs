//! What the stages share. [`Context`] holds all of it except the [`Socket`].
//!
//! | Subject | Modules |
//! | --- | --- |
//! | Bytes | `socket`, `read_ahead`, `input`, `output` |
//! | One request | `request`, `trace`, `progress`, `local`, `receivers` |
//! | The requests in flight | `pipeline`, `overlap`, `confirmation`, `window`, `wait` |
//! | Whether the client still waits | `contact` |
//! | Whether a pop's reply has arrived | `deliveries`, `unsent_pops` |
//! | What the client has chosen | `session`, `select`, `transaction`; `changes` executes its commands |
//! | What it listens to | `subscriber`, `tracking`, `push`, `monitor` |
//! | Proxies | `link`; `save` keeps it up to date |
//! | Cluster clients | `slots`, `redirection` |
//! | Accounts | `clock`, `activity`, `memory`; `buffers` keeps the last up to date |

mod activity;
mod buffers;
mod changes;
mod clock;
mod confirmation;
mod contact;
mod context;
mod deliveries;
mod input;
pub(super) mod link;
pub(super) mod local;
mod memory;
mod monitor;
mod output;
mod overlap;
mod pipeline;
mod progress;
mod push;
mod read_ahead;
mod receivers;
mod redirection;
mod request;
mod save;
pub(super) mod select;
mod session;
pub(super) mod slots;
mod socket;
mod subscriber;
mod trace;
mod tracking;
mod transaction;
pub(super) mod unsent_pops;
mod wait;
mod window;

pub(super) use buffers::SHRINK_AFTER;
pub(super) use clock::{Clock, timed_out};
pub(super) use confirmation::Confirmation;
pub(super) use contact::{Check, GAVE_UP_AFTER, LaterWrites};
pub(super) use context::Context;
pub(super) use input::{Input, Phase};
pub(super) use memory::{exceeds_free_memory, on_over_budget};
pub(super) use monitor::Monitor;
pub(super) use output::{Output, WRITE_BYTES};
pub(super) use pipeline::{Pipeline, Slot};
pub(super) use progress::{Continuation, Deferred, Execution, Slice, State, wrong_outcome};
pub(super) use read_ahead::ReadAhead;
pub(super) use receivers::{Counter, Receivers};
pub(super) use request::Request;
pub(super) use session::{Session, linearizable};
pub(super) use socket::Socket;
pub(crate) use socket::StreamHooks;
pub(super) use subscriber::Subscriber;
pub(super) use trace::{Trace, packs_elements};
pub(super) use tracking::Tracking;
pub(super) use transaction::{NodeRequest, Part, QueuedCommands, Step, Transaction, with_parts};
pub(super) use wait::{ABANDONED, Wait};
pub(super) use window::ReplySize;
