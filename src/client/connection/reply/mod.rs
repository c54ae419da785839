//! The last stage: turns the node's outcomes into replies, and writes them in the order of their requests.
//!
//! | Module | Responsibility |
//! | --- | --- |
//! | `outcomes` | Completes a request's slot with what the node has returned |
//! | `ready` | Takes the complete slots from the pipeline, and chooses among the modules below |
//! | `hangup` | Closes the connection instead of replying with an error |
//! | `deferred`, `local`, `views`, `large_read`, `dump` | Replies that take further work |
//! | `messages`, `invalidations`, `events` | What the client gets between replies |
//! | `writer`, `pinning` | Encoding and flushing, and the memory that a slow reader holds meanwhile |
//! | `checkpoint` | What a proxy needs in order to continue on another link |
//! | `closing` | The end of a connection, and the pops whose replies have not arrived |

mod checkpoint;
mod closing;
mod deferred;
mod dump;
mod events;
mod hangup;
mod invalidations;
pub(super) mod large_read;
mod local;
mod messages;
mod moved;
mod outcomes;
mod pinning;
mod ready;
mod unshared;
mod views;
mod writer;

pub(super) use checkpoint::put_checkpoint;
pub(super) use closing::return_pops;
pub(super) use events::put_monitored;
pub(super) use hangup::release_worker;
pub(super) use invalidations::{put_invalidations, signalled};
pub(super) use local::StoppedNode;
pub(super) use messages::{change_topics_quietly, discard_messages};
pub(super) use outcomes::{complete, complete_received};
pub(super) use writer::Writer;
