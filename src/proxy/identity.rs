//! What this process tells the nodes about itself and its clients, so that operators can see them.

use std::sync::LazyLock;

use tokio::net::TcpStream;

use crate::base::platform::host_name;
use crate::wire::link::{Identity, Origin};

static ID: LazyLock<u32> = LazyLock::new(|| getrandom::u32().unwrap_or_default());

pub(super) fn own() -> Identity {
    Identity {
        id: *ID,
        host: host_name(),
        version: env!("CARGO_PKG_VERSION").into(),
    }
}

pub(super) fn origin_of(client: &TcpStream) -> Origin {
    Origin {
        proxy: *ID,
        client: client
            .peer_addr()
            .map_or(String::new(), |address| address.to_string()),
    }
}
