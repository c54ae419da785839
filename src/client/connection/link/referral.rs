//! Tells a proxy the leader's address, in return for the login of one of its clients. No request is executed.

use std::io;
use std::sync::Arc;

use bytes::BytesMut;
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt};
use tokio_util::codec::Decoder;

use super::pump::Pump;
use crate::base::limits::{ARGUMENTS_MAX, LOGIN_MAX_BYTES};
use crate::client::acl::auth::Access;
use crate::client::commands::Action;
use crate::client::commands::login::Login;
use crate::client::commands::renames::lookup_renamed;
use crate::client::connection::check::prepare_login;
use crate::client::connection::restore::saved_login;
use crate::client::connection::state::Confirmation;
use crate::client::connection::state::link::Pipe;
use crate::client::protocol::codec::{self, Codec, Limits};
use crate::client::service::Service;
use crate::client::service::denials::Denial;
use crate::client::service::registry::Client;
use crate::wire::link::{Frame, Referral, ToProxy};
use crate::wire::link_state::{LOGIN, Value};

/// `first` is the proxy's first frame. The caller limits the time.
pub(super) async fn refer<S: AsyncRead + AsyncWrite + Unpin>(
    service: &Arc<Service>,
    stream: &mut S,
    proxy: &Client,
    first: &Referral,
) -> io::Result<()> {
    let links = service.node.links();
    if links
        .leadership()
        .cluster_id
        .is_none_or(|id| first.cluster_id != id[..])
    {
        return Err(io::Error::other("the proxy follows another cluster"));
    }
    send(stream, String::new()).await?;
    let second = Pump::new(stream, BytesMut::new(), Pipe::default(), service.node.ledger())
        .next_frame()
        .await?;
    let mut access = Access::new(Arc::clone(&service.users));
    let login = second
        .referral
        .and_then(|second| find_login(service, &access, &second));
    match login {
        Some(login) => log_in(service, &mut access, login, proxy).await?,
        None if access.needs_auth() => return Err(io::Error::other("the proxy's client has sent no login")),
        None => {}
    }
    let leader = links.leader_address();
    send(
        stream,
        leader.ok_or_else(|| io::Error::other("this node knows no leader"))?,
    )
    .await
}

/// Fails like `AUTH`, with the same records.
async fn log_in(
    service: &Arc<Service>,
    access: &mut Access,
    mut login: Login,
    proxy: &Client,
) -> io::Result<()> {
    prepare_login(
        service,
        &mut login,
        service.options.read_mode,
        &mut Confirmation::default(),
    )
    .await
    .map_err(|error| io::Error::other(error.to_string()))?;
    if let Err(error) = access.log_in(&login) {
        let user = service.users.known_name(&login);
        service.failed_logins().on_rejected(proxy, user.as_deref());
        let denial = Denial::of_login(user.as_deref().unwrap_or("(unknown user)"));
        service.denials.record(denial, proxy, service.node.unix_time());
        return Err(io::Error::other(error.to_string()));
    }
    Ok(())
}

/// The login in the client's state, or else the first in its requests.
fn find_login(service: &Service, access: &Access, referral: &Referral) -> Option<Login> {
    if let Some(entry) = referral.entry.as_ref().filter(|entry| *entry.key == [LOGIN]) {
        let value = entry
            .value
            .as_deref()
            .filter(|value| value.len() <= LOGIN_MAX_BYTES)?;
        return Value::from_bytes(value).map(saved_login);
    }
    let mut codec = Codec::new(Limits {
        request_max_bytes: LOGIN_MAX_BYTES,
        set_by: "the limit before AUTH",
        arguments_max: ARGUMENTS_MAX,
        skips_oversized: false,
    });
    let mut input = BytesMut::from(&*referral.input);
    while let codec::Frame::Request(_, mut argv) = codec.decode(&mut input).ok()?? {
        let command = lookup_renamed(&service.node, &mut argv);
        if let Ok(Action::Connection(action)) = access.parse(command, &argv)
            && let Some(login) = action.login()
        {
            return Some(login.clone());
        }
    }
    None
}

async fn send(stream: &mut (impl AsyncWrite + Unpin), leader: String) -> io::Result<()> {
    let mut bytes = BytesMut::new();
    ToProxy {
        leader,
        ..ToProxy::default()
    }
    .put(&mut bytes);
    stream.write_all(&bytes).await?;
    stream.flush().await
}
