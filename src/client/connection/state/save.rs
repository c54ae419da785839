//! Compares the state of a proxy's client with what the proxy has been told.

use super::context::Context;
use super::tracking::Tracking;
use crate::wire::link_state::{SavedNames, SavedSettings};

impl Context<'_> {
    /// Records the state in which the next request starts. The earlier ones must have had their effects on it.
    ///
    /// Within a transaction it records nothing, because another link would start again at `MULTI`.
    pub(crate) fn save_state(&mut self) {
        let Some(link) = self.link.as_deref_mut().filter(|_| !self.transaction.is_open()) else {
            return;
        };
        let (saved, tracking) = (&mut link.saved, self.tracking.as_deref());
        saved.set_settings(SavedSettings {
            db: self.database.current().get().into(),
            was_select_rejected: self.database.is_doubtful(),
            was_watch_rejected: self.transaction.was_watch_rejected(),
            is_caching_set: tracking.is_some_and(|own| own.is_caching_set),
            ..self.session.saved()
        });
        saved.set_watches(
            self.transaction.watched(),
            self.service.node.links().journal().applied(),
        );
        if std::mem::take(&mut saved.is_outdated) {
            saved.set_tracking(tracking.map(Tracking::saved));
            let details = self.session.client().details();
            saved.set_names(SavedNames {
                name: details.name.clone(),
                library_name: details.library_name.clone(),
                library_version: details.library_version.clone(),
            });
        }
        saved.number(self.pipeline.next_ticket());
    }
}
