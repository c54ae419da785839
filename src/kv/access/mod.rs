//! Users, what they own, and their quotas.

pub(super) mod grants;
pub(super) mod ownership;
pub(super) mod quota;
pub(super) mod reserved;
pub(super) mod scope;
pub(super) mod user;
