//! The member clusters as the other parts see them: health, capacity, and a session with each that responds.

mod capacity;
mod credentials;
mod health;
mod probe;
mod registry;
mod session;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use client::{Client, Config, Error};
use parking_lot::RwLock;
use tokio::sync::watch;

pub(crate) use self::capacity::{Capacity, Resources};
pub(crate) use self::health::{Health, PROBE_PERIOD};
pub(crate) use self::registry::start;
pub(crate) use self::session::{Access, Session};

/// Makes a client for a member. [`Client::external`] does; a simulation maps the server's URL to a model.
pub type Connect = Arc<dyn Fn(&Config) -> Result<Client, Error> + Send + Sync>;

/// One member as of a moment ago.
#[derive(Clone, Default)]
pub(crate) struct Member {
    pub(crate) name: String,
    pub(crate) labels: BTreeMap<String, String>,
    pub(crate) health: Health,
    /// Present while the member responds, even without a ready node. Replaced when it returns or its credentials
    /// change.
    pub(crate) session: Option<Arc<Session>>,
    pub(crate) capacity: Arc<Capacity>,
    /// The hub's namespaces that have copies in it. Its status keeps them across restarts.
    pub(crate) namespaces: Arc<RwLock<BTreeSet<String>>>,
    /// Where it has copies of on-demand kinds, as `namespace/Kind`. Its status keeps them across restarts.
    pub(crate) collections: Arc<RwLock<BTreeSet<String>>>,
}

/// All members.
pub(crate) struct Fleet {
    /// The value of [`crate::HUB_LABEL`].
    pub(crate) hub_id: String,
    members: RwLock<BTreeMap<String, Arc<Member>>>,
    changed: watch::Sender<()>,
}

impl Fleet {
    /// All members, sorted by name.
    pub(crate) fn members(&self) -> Vec<Arc<Member>> {
        self.members.read().values().cloned().collect()
    }

    pub(crate) fn member(&self, name: &str) -> Option<Arc<Member>> {
        self.members.read().get(name).cloned()
    }

    /// Notifies when a member joins or leaves, becomes ready or lost, or gets other labels or another session, and
    /// when the [`Access`] to one of its namespaces changes.
    pub(crate) fn subscribe(&self) -> watch::Receiver<()> {
        self.changed.subscribe()
    }

    fn update(&self, name: &str, change: impl FnOnce(&mut Member)) {
        let outline = |member: &Member| {
            let session = member.session.as_ref().map(|session| Arc::as_ptr(session).addr());
            (std::mem::discriminant(&member.health), member.labels.clone(), session)
        };
        let mut members = self.members.write();
        let Some(member) = members.get_mut(name) else { return };
        let before = outline(member);
        change(Arc::make_mut(member));
        if outline(member) != before {
            self.changed.send_replace(());
        }
    }
}
