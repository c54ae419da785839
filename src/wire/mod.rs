//! Protobuf encoding. Only this module uses the generated types; the layers above use raftline's own.

pub(crate) mod checksum;
pub mod disk;
mod entries;
pub(crate) mod join;
mod lease;
mod limits;
pub(crate) mod link;
pub(crate) mod link_state;
pub(crate) mod member;
pub(crate) mod packet;
pub mod peer;
pub(crate) mod shards;
pub(crate) mod split;

#[allow(missing_docs, unreachable_pub, clippy::all)]
mod proto {
    #[rustfmt::skip]
    pub(crate) mod disk;
    #[rustfmt::skip]
    pub(crate) mod peer;
}
