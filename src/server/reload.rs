//! Applies changes to a running node: the configuration on SIGHUP, and the TLS and user files whenever they change.
//!
//! Only SIGHUP reads the configuration file, so that an unfinished edit never takes effect with a renewed certificate.

use std::convert::Infallible;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use tokio::sync::Notify;
use tokio::task::spawn_blocking;
use tokio::time::timeout;

use super::users_digest::users_digest;
use super::watch::{POLL_INTERVAL, Watch};
use super::{Health, Ports, Running};
use crate::client::Service;
use crate::config::Config;
use crate::logging::Logging;
use crate::net::TlsFiles;
use crate::node::Node;
use crate::systemd::Systemd;

/// Reads files on a blocking thread, and applies them on the event loop.
pub(super) struct Reloader<'a> {
    file: Option<&'a Path>,
    started_with: &'a Config,
    /// The configuration of the last successful reload, with the users in effect.
    current: Arc<Config>,
    tls: Ports,
    /// Separate from `user_files`, so that a bad certificate cannot delay the revocation of a password.
    tls_files: Watch,
    user_files: Watch,
    /// Whether the node has the digest of the current users.
    has_reported_users: bool,
    node: Node,
    service: Arc<Service>,
    health: Arc<Health>,
}

impl<'a> Reloader<'a> {
    pub(super) fn new(
        file: Option<&'a Path>,
        started_with: &'a Config,
        tls: Ports,
        running: &Running,
    ) -> Reloader<'a> {
        Reloader {
            file,
            started_with,
            current: Arc::new(started_with.clone()),
            tls,
            tls_files: Watch::new(tls_paths(started_with)),
            user_files: Watch::new(started_with.auth.sources.files()),
            has_reported_users: false,
            node: running.node.clone(),
            service: Arc::clone(&running.service),
            health: Arc::clone(&running.health),
        }
    }

    /// Reloads the configuration each time `requested` is notified, and polls the files in between.
    pub(super) async fn run(
        mut self,
        requested: &Notify,
        logging: &Logging,
        systemd: &Systemd,
    ) -> Infallible {
        loop {
            self.report_users().await;
            if timeout(POLL_INTERVAL, requested.notified()).await.is_ok() {
                systemd.reloading();
                if let Err(error) = self.reload(logging).await {
                    // Without a configuration file, the polls report the same error for as long as it lasts.
                    if self.file.is_some() {
                        self.health.on_reload_failed();
                    }
                    tracing::error!(
                        file = self.file.map(debug),
                        "configuration not reloaded; keeping the previous one: {error:#}"
                    );
                }
                systemd.reloaded();
            } else {
                self.poll_tls().await;
                self.poll_users().await;
            }
            self.health
                .on_polled(self.tls_files.has_failed(), self.user_files.has_failed());
        }
    }

    /// Applies all reloadable keys, or none if a file is invalid.
    async fn reload(&mut self, logging: &Logging) -> anyhow::Result<()> {
        let (file, current) = (self.file.map(Path::to_owned), Arc::clone(&self.current));
        let running = self.started_with.clone();
        let loaded = spawn_blocking(move || {
            let config = match file {
                Some(file) => Config::load(&file)?,
                None => current.with_current_users()?,
            };
            config.check_exposure_of(&running)?;
            let tls = Ports::load(&config.tls)?;
            anyhow::Ok((Arc::new(config), tls))
        });
        let (config, tls) = loaded.await??;
        self.tls
            .check_replacement(&tls, &config.tls, self.health.peer_address().as_deref())?;
        logging.set_level(&config.log.level)?;
        self.service.set_login_timeout(config.auth.login_timeout);
        let toggled = self.tls.replace(&tls);
        self.tls.log_warnings();
        self.tls_files = Watch::new(tls_paths(&config));
        self.user_files = Watch::new(config.auth.sources.files());

        let changed = [self.started_with.needs_restart(&config), toggled]
            .concat()
            .join(", ");
        self.health.on_reloaded(&config, &changed);
        if !changed.is_empty() {
            tracing::warn!(changed, "these changes take effect only after a restart");
        }
        for warning in &config.value_warnings {
            tracing::warn!("{warning}");
        }
        self.adopt(Arc::clone(&config));
        let users = config.auth.users.as_ref().map_or(0, Vec::len);
        tracing::info!(
            level = config.log.level,
            users,
            file = self.file.map(debug),
            "reloaded"
        );
        Ok(())
    }

    async fn poll_tls(&mut self) {
        let current = Arc::clone(&self.current);
        let Some(loaded) = self.tls_files.poll(move || Ports::load(&current.tls)).await else {
            return;
        };
        let result = loaded.and_then(|tls| {
            if self.tls.differs_from(&tls) {
                let address = self.health.peer_address();
                self.tls
                    .check_replacement(&tls, &self.current.tls, address.as_deref())?;
                self.tls.replace(&tls);
                tracing::info!("loaded the changed TLS files");
                self.tls.log_warnings();
            }
            Ok(())
        });
        if let Some(error) = self.tls_files.record(result.map_err(Into::into)) {
            tracing::error!("cannot load the changed TLS files; keeping the previous ones: {error}");
        }
    }

    async fn poll_users(&mut self) {
        let current = Arc::clone(&self.current);
        let result = match self.user_files.poll(move || current.with_current_users()).await {
            None => return,
            Some(Ok(config)) => {
                if self.adopt(Arc::new(config)) {
                    tracing::info!("loaded the changed user files");
                }
                Ok(())
            }
            Some(Err(error)) => Err(error),
        };
        if let Some(error) = self.user_files.record(result) {
            tracing::error!("cannot load the changed user files; keeping the previous users: {error}");
        }
    }

    /// Makes `config` current and applies its users. Returns whether those have changed.
    fn adopt(&mut self, config: Arc<Config>) -> bool {
        let before = std::mem::replace(&mut self.current, config);
        let has_changed = self.current.auth.users != before.auth.users;
        if has_changed {
            self.service.set_users(self.current.auth.users.clone());
            self.has_reported_users = false;
        }
        has_changed
    }

    /// Lets the other members compare their users with the current ones, once the cluster has an ID.
    async fn report_users(&mut self) {
        let Some(cluster_id) = self.health.cluster_id().filter(|_| !self.has_reported_users) else {
            return;
        };
        self.has_reported_users = true;
        let current = Arc::clone(&self.current);
        let digest = spawn_blocking(move || users_digest(&current, &cluster_id)).await;
        let digest = digest.ok().and_then(Result::ok);
        if digest.is_none() {
            tracing::warn!("cannot compute the digest of the users, so other members do not compare them");
        }
        self.node.set_users_digest(digest.unwrap_or_default());
    }
}

fn tls_paths(config: &Config) -> Vec<PathBuf> {
    let tls = &config.tls;
    let ports = tls.client.iter().chain(&tls.peer).cloned();
    ports
        .flat_map(|TlsFiles { cert, key, ca }| [cert, key].into_iter().chain(ca))
        .collect()
}
