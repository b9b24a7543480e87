//! Deprecated names, kept for code that was written against an earlier release.

use crate::{
    Cached, Change, Client, Delta, Informer, ListOptions, ReflectorEvent, Target, View, list_and_watch,
    list_and_watch_paged,
};

/// An event of [`list_and_watch`].
#[deprecated(since = "0.3.0", note = "renamed to `ReflectorEvent`")]
pub type Step = ReflectorEvent;

/// The former name of [`crate::secure_port`].
#[deprecated(since = "0.3.0", note = "renamed to `secure_port`")]
pub mod kubeadm {
    pub use crate::secure_port::*;
}

/// Lists and watches a collection, and delivers each list whole.
#[deprecated(since = "0.3.0", note = "renamed to `list_and_watch`")]
pub async fn follow(
    client: &Client,
    target: &Target,
    options: &ListOptions,
    on_event: impl FnMut(ReflectorEvent),
) {
    list_and_watch(client, target, options, on_event).await;
}

/// Lists and watches a collection, and delivers lists object by object.
#[deprecated(since = "0.3.0", note = "renamed to `list_and_watch_paged`")]
pub async fn stream(
    client: &Client,
    target: &Target,
    options: &ListOptions,
    view: View,
    on_event: impl FnMut(Delta),
) {
    list_and_watch_paged(client, target, options, view, on_event).await;
}

impl<K: Cached> Informer<K> {
    /// Registers a handler of changes.
    #[deprecated(since = "0.3.0", note = "renamed to `add_event_handler`")]
    pub fn tell(&mut self, handler: impl Fn(&Change<K>) + Send + Sync + 'static) {
        self.add_event_handler(handler);
    }
}
