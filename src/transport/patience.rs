//! The time limits of the handshakes that this node begins with members and with nodes that it joins.
//!
//! On a starved machine, a handshake can need more than the handshake timeout. With a fixed limit, the nodes would
//! spend their time on attempts that none of them finishes. So an attempt gets twice the time that the last one with
//! its address took, from the handshake timeout up to [`Options::handshake_time_max`].

use std::collections::HashMap;
use std::time::Duration;

use tokio::time::{Instant, timeout};

use super::handshake::HandshakeError;
use super::{Options, Shared};

/// Further addresses replace all that are known, which only makes those start over.
const ADDRESSES_MAX: usize = 256;

/// The limits that exceed the handshake timeout, by address.
pub(super) type Limits = HashMap<String, Duration>;

impl Options {
    /// The limit of the most patient dialer. The accepting node cannot tell which attempt it serves, so it allows this.
    pub(super) fn handshake_time_max(&self) -> Duration {
        self.handshake_timeout.saturating_mul(8)
    }
}

impl Shared {
    /// Runs a handshake with `address` within its current limit.
    pub(super) async fn limit_handshake<T>(
        &self,
        address: &str,
        handshake: impl Future<Output = Result<T, HandshakeError>>,
    ) -> Result<T, HandshakeError> {
        let (least, start) = (self.options.handshake_timeout, Instant::now());
        let limit = self.state().handshake_limits.get(address).copied();
        let result = timeout(limit.unwrap_or(least), handshake).await;
        let next = (start.elapsed() * 2).min(self.options.handshake_time_max());
        let limits = &mut self.state().handshake_limits;
        limits.remove(address);
        if next > least {
            if limits.len() >= ADDRESSES_MAX {
                limits.clear();
            }
            limits.insert(address.into(), next);
        }
        result.unwrap_or(Err(HandshakeError::TimedOut))
    }
}
