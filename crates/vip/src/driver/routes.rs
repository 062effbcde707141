//! Writes the routes of a held service. The backend removes them with their addresses.

use ordered::OrderByKey as _;
use proto::vip::ServiceName;

use super::Driver;
use crate::config;
use crate::net::Route;

impl Driver {
    /// Adds or renews the routes of a service whose addresses were just written with a lifetime of `valid_s`. This also restores
    /// deleted routes and applies configuration changes.
    ///
    /// A rejected route is reported and retried but does not release the service, because a wrong gateway would otherwise remove
    /// the addresses from every node.
    pub(super) fn write_routes(&mut self, service: &ServiceName, valid_s: u32) {
        let links = self.links.borrow().clone();
        let Some(local) = self.services.get_mut(service) else { return };
        // A missing interface makes the node unhealthy.
        let resolve = |route: &config::Route| {
            let link = links.get(self.options.facts.interface(&route.interface))?.link;
            Some(Route::new(route.to, route.via, link, route.metric))
        };
        let mut error = None;
        for source in local.definition.addresses().filter(|source| !local.is_staged(*source)) {
            let routes = local.definition.routes.iter().filter(|route| route.source == source);
            let mut routes: Vec<_> = routes.filter_map(resolve).collect();
            // Direct routes are added first, because a gateway may be reachable only through one.
            routes.order_by_key(|route| route.via.is_some());
            let written = self.options.backend.set_routes(source, &routes, valid_s);
            error = error.or(written.err().map(|error| error.to_string()));
        }
        if local.route_error != error {
            local.route_error.clone_from(&error);
            self.note(Some(service), error.unwrap_or_else(|| "all routes were added".to_owned()));
        }
    }
}
