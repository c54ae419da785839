//! Prints pub/sub messages, and subscribes again on the next node when the connection is lost.

use std::io::{self, Write};
use std::time::Duration;

use bytes::Bytes;

use super::feed::{Ended, reader_is_gone};
use super::print::Style;
use crate::cmd::remote::{Caller, Reply};

/// Prints confirmations and messages until no node accepts the subscription.
pub(super) async fn run(caller: &mut Caller, args: &[Bytes], style: Style, out: &mut impl Write) -> Ended {
    loop {
        let mut received = match caller.call(args).await {
            Ok(reply @ Reply::Error(_)) => return Ended::Rejected(reply),
            Ok(reply) => Ok(reply),
            Err(error) => return Ended::Unreachable(error, None),
        };
        let error = loop {
            let written = match received {
                Ok(Reply::Error(text)) => {
                    break io::Error::other(String::from_utf8_lossy(&text).into_owned());
                }
                Ok(reply) => style.reply(&reply, false, out),
                Err(error) => break error,
            };
            if let Err(error) = written.and_then(|()| out.flush()) {
                return Ended::Unwritable(error);
            }
            received = tokio::select! {
                // A channel may be silent for any time. TCP keepalive detects a dead host.
                received = caller.receive(Duration::MAX) => received,
                () = reader_is_gone() => return Ended::Unwritable(io::ErrorKind::BrokenPipe.into()),
            };
        };
        caller.abandon();
        caller.lost_stream(
            &error,
            "subscribing again; messages published in the meantime are missed",
        );
    }
}
