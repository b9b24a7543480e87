//! Takes device plugins and DRA drivers from the plugin watcher.

use std::sync::Arc;

use futures_util::future::BoxFuture;

use super::Devices;
use crate::plugins::{Handler, Plugin};

struct DevicePlugins(Devices);
struct DraDrivers(Devices);

impl Devices {
    /// The handlers for the plugin watcher, by plugin type.
    pub(crate) fn handlers(&self) -> [(&'static str, Arc<dyn Handler>); 2] {
        [
            ("DevicePlugin", Arc::new(DevicePlugins(self.clone()))),
            ("DRAPlugin", Arc::new(DraDrivers(self.clone()))),
        ]
    }
}

impl Handler for DevicePlugins {
    fn register<'a>(&'a self, plugin: &'a Plugin) -> BoxFuture<'a, Result<(), String>> {
        Box::pin(self.0.register_plugin(&plugin.name, plugin.endpoint.clone(), &plugin.versions))
    }

    fn deregister<'a>(&'a self, plugin: &'a Plugin) -> BoxFuture<'a, ()> {
        Box::pin(async move { self.0.deregister_plugin(&plugin.name, &plugin.endpoint) })
    }
}

impl Handler for DraDrivers {
    fn register<'a>(&'a self, plugin: &'a Plugin) -> BoxFuture<'a, Result<(), String>> {
        Box::pin(async move { self.0.register_driver(plugin) })
    }

    fn deregister<'a>(&'a self, plugin: &'a Plugin) -> BoxFuture<'a, ()> {
        Box::pin(async move { self.0.deregister_driver(plugin) })
    }
}
