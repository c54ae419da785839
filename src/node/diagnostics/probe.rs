//! The diagnostic calls between members. Requests and responses are JSON, so that releases can add fields.

use serde::{Deserialize, Serialize};

use crate::node::api::{Cursor, Inspection};
use crate::node::context::{Context, Host, PROBE};
use crate::raft::NodeId;

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Probe {
    /// The response is empty.
    Ping,
    /// The response is a `MemberView`.
    Describe(Option<Cursor>),
}

impl Probe {
    /// Returns `None` for any other call.
    pub(crate) fn decode(request: &[u8]) -> Option<Probe> {
        serde_json::from_slice(request.strip_prefix(&[PROBE])?).ok()
    }

    /// Returns the call's sequence number, or `None` if the peer is disconnected.
    pub(crate) fn send(self, cx: &mut Context, to: NodeId, host: &mut impl Host) -> Option<u64> {
        let mut request = vec![PROBE];
        serde_json::to_writer(&mut request, &self).ok()?;
        let deadline = cx.now.ticks.after(Inspection::PEER_TIMEOUT_MS);
        cx.call(to, request.into(), deadline, host)
    }
}
