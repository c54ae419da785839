//! Tells a proxy whether this node leads, as soon as that changes.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;

use crate::client::acl::auth::Access;
use crate::client::service::Service;
use crate::wire::link::{Announcement, Frame, ToProxy};

/// The longest time between two announcements.
const INTERVAL: Duration = Duration::from_secs(1);

/// Runs until the proxy closes the connection, or the node stops.
pub(super) async fn announce<S: AsyncRead + AsyncWrite + Unpin>(
    service: &Service,
    stream: &mut S,
    shutdown: &CancellationToken,
) -> io::Result<()> {
    let _permit = service
        .watches
        .try_acquire()
        .map_err(|_| io::Error::other("too many proxies watch this node"))?;
    let (links, mut known) = (service.node.links(), 0);
    loop {
        let (changed, leadership) = (links.changed(), links.leadership());
        let members = links.members_unless(known).filter(|_| {
            leadership.cluster_id.is_some() && Access::new(Arc::clone(&service.users)).may_see_members()
        });
        known = members.as_ref().map_or(known, |members| members.digest);
        let announcement = Announcement {
            cluster_id: leadership
                .cluster_id
                .map(|id| Bytes::copy_from_slice(&id))
                .unwrap_or_default(),
            term: leadership.term,
            standing: leadership.standing.into(),
            applied: links.journal().applied(),
            has_leader: links.leader_address().is_some(),
        };
        let (frame, mut bytes) = (
            ToProxy {
                announcement: Some(Box::new(announcement)),
                members,
                ..ToProxy::default()
            },
            BytesMut::new(),
        );
        frame.put(&mut bytes);
        timeout(INTERVAL, stream.write_all(&bytes)).await??;
        timeout(INTERVAL, stream.flush()).await??;
        tokio::select! {
            biased;
            () = shutdown.cancelled() => return Ok(()),
            _ = stream.read_u8() => return Ok(()),
            () = changed => {}
            () = sleep(INTERVAL) => {}
        }
    }
}
