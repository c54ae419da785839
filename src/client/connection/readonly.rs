//! Recognizes the clients whose READONLY must not select stale reads.
//!
//! In Cluster mode ioredis sends READONLY to every replica, even if it is configured to read only from the master.
//! When the master's connection closes, versions before 6.1 send requests to arbitrary nodes until one redirects them,
//! which never happens here. Obeying that READONLY would make their reads stale after a failover.
//!
//! A false match only keeps reads linearizable, and `READ stale` is always obeyed.

/// The request that ends ioredis's handshake. Its spelling identifies the versions that send no library name.
pub(super) const READY_CHECK: &[u8] = b"*1\r\n$4\r\ninfo\r\n";

/// The maximum number of requests in a handshake.
pub(super) const HANDSHAKE_MAX: u64 = 10;

/// Whether a client that sent the ready check, and these values with CLIENT SETINFO, reads from replicas unasked.
pub(super) fn falls_back_to_replicas(library: &str, version: &str) -> bool {
    let version = version.split('.').map_while(|part| part.parse::<u32>().ok());
    library.is_empty() || library.starts_with("ioredis") && version.lt([6, 1])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_old_versions_of_ioredis_match() {
        assert!(falls_back_to_replicas("", "") && falls_back_to_replicas("ioredis(app)", "5.10.1"));
        assert!(!falls_back_to_replicas("ioredis", "6.1.0") && !falls_back_to_replicas("go-redis", "1.0"));
    }
}
