//! A short connection to a node, which serves no client.

use std::io;

use bytes::BytesMut;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::shared::{Proxy, Target};
use crate::net::Stream;
use crate::proxy::link::take_frame;
use crate::wire::link::{Frame, GREETING, ToNode, ToProxy};

/// It has no time limit of its own.
pub(super) struct Exchange {
    stream: Stream,
    incoming: BytesMut,
    outgoing: BytesMut,
}

impl Exchange {
    pub(super) async fn open(proxy: &Proxy, target: &Target) -> io::Result<Exchange> {
        Ok(Exchange {
            stream: proxy.connect(target).await?,
            incoming: BytesMut::new(),
            outgoing: GREETING.into(),
        })
    }

    pub(super) async fn send(&mut self, frame: ToNode) -> io::Result<()> {
        frame.put(&mut self.outgoing);
        self.stream.write_all_buf(&mut self.outgoing).await?;
        self.stream.flush().await
    }

    /// Returns `None` once the node has closed the connection.
    pub(super) async fn receive(&mut self) -> io::Result<Option<ToProxy>> {
        loop {
            if let Some(frame) = take_frame(&mut self.incoming).map_err(io::Error::other)? {
                return Ok(Some(frame));
            }
            if self.stream.read_buf(&mut self.incoming).await? == 0 {
                return Ok(None);
            }
        }
    }
}
