//! Items that were released in `windlass_proxy::netlink`, and that no component uses.

use std::io;

use crate::{Flow, Response, Route, Socket};

/// The former name of [`Response`].
#[deprecated(since = "0.3.0", note = "renamed to `Response`")]
pub type Answer = Response;

impl Socket {
    /// The former name of [`Self::delete_flow`].
    #[deprecated(since = "0.3.0", note = "renamed to `delete_flow`")]
    pub fn forget(&mut self, flow: &Flow) -> io::Result<()> {
        self.delete_flow(flow)
    }

    /// Adds a route, replacing the proxy's previous one to the same range.
    pub fn add_route(&mut self, route: &Route) -> io::Result<()> {
        self.add_route_through(route, None)
    }
}
