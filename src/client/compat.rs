//! A released item that neither the server nor the simulator uses. It stays for the programs that do.

use std::sync::Arc;
use std::time::Duration;

use crate::client::service::quantum::Contenders;
use crate::client::{Options, Service};
use crate::node::Node;

/// A service whose connections behave the same however much real time passes, provided that no timer expires. They
/// leave request timeouts to the node. For tests only; not part of the stable API.
#[doc(hidden)]
pub fn deterministic_service(node: Node, mut options: Options) -> Arc<Service> {
    options.request_timeout = Duration::MAX;
    let mut service = Service::new(node, options);
    service.settings.set_slow_micros(u64::MAX);
    // Nothing else refers to a new service.
    if let Some(service) = Arc::get_mut(&mut service) {
        service.contenders = Contenders::ignoring_time();
        service.gives_all_reasons = true;
    }
    service
}
