//! Reads the proxy's TLS files: at the start, when they change, and on SIGHUP.

use std::convert::Infallible;
use std::path::PathBuf;
use std::sync::Arc;

use tokio::task::spawn_blocking;
use tokio::time::timeout;

use super::Arguments;
use crate::net::{TlsClient, TlsError};
use crate::proxy::Proxy;
use crate::server::{POLL_INTERVAL, Signals, Watch};

#[derive(Clone)]
pub(super) struct Files {
    ca: PathBuf,
    /// The certificate and its key.
    identity: Option<(PathBuf, PathBuf)>,
}

impl Files {
    pub(super) fn of(arguments: &Arguments) -> Option<Files> {
        Some(Files {
            ca: arguments.ca.clone()?,
            identity: arguments.cert.clone().zip(arguments.key.clone()),
        })
    }

    pub(super) fn load(self) -> Result<TlsClient, TlsError> {
        let identity = self.identity.as_ref().map(|(cert, key)| (&**cert, &**key));
        TlsClient::load(&self.ca, identity)
    }

    fn paths(self) -> Vec<PathBuf> {
        let identity = self.identity.into_iter().flat_map(<[PathBuf; 2]>::from);
        identity.chain([self.ca]).collect()
    }
}

/// Open connections keep their configuration.
pub(super) async fn reload(files: Option<Files>, proxy: Arc<Proxy>, mut hangups: Signals) -> Infallible {
    let Some(files) = files else {
        loop {
            hangups.next().await;
            tracing::info!("nothing to reload: the proxy has no TLS files");
        }
    };
    // A watch first reports the files as it finds them.
    let (mut watch, mut is_first) = (Watch::new(files.clone().paths()), true);
    loop {
        let files = files.clone();
        let load = move || anyhow::Ok(files.load()?);
        if timeout(POLL_INTERVAL, hangups.next()).await.is_ok() {
            match spawn_blocking(load)
                .await
                .unwrap_or_else(|error| Err(error.into()))
            {
                Ok(tls) => {
                    proxy.set_tls(tls);
                    tracing::info!("reloaded the TLS files");
                }
                Err(error) => {
                    tracing::error!("cannot reload the TLS files; keeping the previous ones: {error}")
                }
            }
        } else if let Some(loaded) = watch.poll(load).await {
            if !std::mem::take(&mut is_first) && loaded.is_ok() {
                tracing::info!("loaded the changed TLS files");
            }
            if let Some(error) = watch.record(loaded.map(|tls| proxy.set_tls(tls))) {
                tracing::error!("cannot load the changed TLS files; keeping the previous ones: {error}");
            }
        }
    }
}
