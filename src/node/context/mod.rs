//! What all parts of the replica share.

pub(super) mod founding;
pub(super) mod host;
pub(super) mod log_end;
pub(super) mod log_time;
pub(super) mod peer_request;
pub(super) mod peers;
