//! Reloads the configuration on SIGHUP: the log level, the users and the TLS files.

use std::path::Path;

use super::{Health, Ports};
use crate::client::Service;
use crate::config::{Exposure, Settings};
use crate::logging::Logging;

/// Applies an edited configuration file to a running node.
pub(super) struct Reloader<'a> {
    file: Option<&'a Path>,
    started_with: &'a Settings,
    exposure: Exposure,
    tls: Ports,
    /// Whether clients currently have to authenticate.
    has_auth: bool,
}

impl<'a> Reloader<'a> {
    pub(super) fn new(
        file: Option<&'a Path>,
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
    pub(super) fn reload(&mut self, logging: &Logging, service: &Service, health: &Health) {
        if let Err(error) = self.try_reload(logging, service, health) {
            health.on_reload_failed();
            tracing::error!(
                file = self.file.map(debug),
                "configuration not reloaded; keeping the previous one: {error}"
            );
        }
    }

    fn try_reload(&mut self, logging: &Logging, service: &Service, health: &Health) -> anyhow::Result<()> {
        let settings = match self.file {
            Some(file) => Settings::load(file)?,
            None => self.started_with.with_current_users()?,
        };
        let config = &settings.config;
        let tls = Ports::load(&config.tls)?;
        self.tls
            .check_replacement(&tls, &config.tls, health.peer_address().as_deref())?;
        logging.set_level(&config.log.level)?;
        service.set_users_and_limits(config.users.clone(), &settings.extensions.user_limits);
        service.set_login_timeout(settings.extensions.login_timeout());
        let toggled = self.tls.replace(&tls);
        self.tls.log_warnings();

        let changed = [self.started_with.needs_restart(&settings), toggled]
            .concat()
            .join(", ");
        health.on_reloaded(config, &changed);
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
        tracing::info!(
            level = config.log.level,
            users,
            file = self.file.map(debug),
            "reloaded"
        );
        Ok(())
    }
}
