//! Reloads the configuration on SIGHUP: the log level, the users and the TLS files.

use std::path::Path;

use super::Ports;
use crate::client::Service;
use crate::config::{Exposure, Settings};
use crate::logging::Logging;

/// Applies an edited configuration file to a running node.
pub(super) struct Reloader<'a> {
    file: &'a Path,
    started_with: &'a Settings,
    exposure: Exposure,
    tls: Ports,
    /// Whether clients currently have to authenticate.
    has_auth: bool,
}

impl<'a> Reloader<'a> {
    pub(super) fn new(
        file: &'a Path,
        started_with: &'a Settings,
        exposure: Exposure,
        tls: Ports,
    ) -> Reloader<'a> {
        Reloader {
            file,
            started_with,
            exposure,
            tls,
            has_auth: started_with.config.users.is_some(),
        }
    }

    /// Applies all reloadable keys, or none if the file is invalid, and logs the result.
    pub(super) fn reload(&mut self, logging: &Logging, service: &Service) {
        if let Err(error) = self.try_reload(logging, service) {
            tracing::error!(file = ?self.file, "configuration not reloaded; keeping the previous one: {error}");
        }
    }

    fn try_reload(&mut self, logging: &Logging, service: &Service) -> anyhow::Result<()> {
        let settings = Settings::load(self.file)?;
        let config = &settings.config;
        let tls = Ports::load(&config.tls)?;
        logging.set_level(&config.log.level)?;
        service.set_users(config.users.clone());
        self.tls.replace(&tls);

        let changed = self.started_with.needs_restart(&settings).join(", ");
        if !changed.is_empty() {
            tracing::warn!(changed, "these changes take effect only after a restart");
        }
        let had_auth = std::mem::replace(&mut self.has_auth, config.users.is_some());
        if had_auth && !self.has_auth && !settings.extensions.allow_unauthenticated_clients {
            tracing::warn!(
                "the [auth] section was removed: every client now has full access without a password. If this is a \
                 mistake, restore the section and reload"
            );
        }
        for warning in self.exposure.warnings(&settings) {
            tracing::warn!("{warning}");
        }
        let users = config.users.as_ref().map_or(0, Vec::len);
        tracing::info!(level = config.log.level, users, file = ?self.file, "reloaded");
        Ok(())
    }
}
