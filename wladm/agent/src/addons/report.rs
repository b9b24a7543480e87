//! What the agents have recorded about add-ons, as a table and a list of problems.

use anyhow::Result;
use process::terminal::escape_line;
use serde::{Deserialize, Serialize};
use wladm_host::health::Failure;
use wladm_host::node::host::Host;

use super::directory::{Listing, ROOT};
use super::images::{self, Loaded};
use super::inventory::{Inventory, Peers};
use super::{MANIFESTS, manifest};

/// The most objects that a row names.
const MAX_NAMED: usize = 5;

/// The state of a host's add-ons.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Report {
    /// Host, file and state.
    rows: Vec<[String; 3]>,
    pub problems: Vec<String>,
    pub is_pending: bool,
}

impl Report {
    /// Prints the table for `wladm status`, if there are add-ons.
    pub fn show(&self) {
        if !self.rows.is_empty() {
            println!();
            self.print();
        }
    }

    pub fn of(host: &Host) -> Self {
        let mut report = Self::default();
        let results = [report.add_images(host), report.add_manifests(host)];
        report.problems.extend(results.into_iter().filter_map(Result::err).map(|error| format!("{error:#}")));
        report
    }

    /// Adds the manifests of the other control planes.
    pub async fn add_peers(&mut self, host: &Host) {
        match async { Peers::read(&host.connect().await?, &host.machine.name).await }.await {
            Ok(peers) => peers.0.iter().for_each(|(name, inventory)| self.add_inventory(name, inventory)),
            Err(error) => {
                self.problems.push(format!("cannot read the other control planes' add-ons: {error:#}"))
            }
        }
    }

    pub fn failures(&self) -> impl Iterator<Item = Failure> {
        let remedy = "correct that file, and check it with `wladm addons status`";
        self.problems.iter().map(move |problem| Failure::new("AddonFailed", problem, remedy))
    }

    pub fn is_empty(&self) -> bool {
        self.rows.is_empty()
    }

    fn add_images(&mut self, host: &Host) -> Result<()> {
        let (own, loaded) = (&host.machine.name, Loaded::read(host)?);
        for (name, stamp) in images::list(host).files {
            let file = format!("images/{name}");
            let known =
                loaded.archives.get(&name).filter(|known| known.stamp.as_ref() == stamp.as_ref().ok());
            if let Some(error) = stamp.as_ref().err().or(known.and_then(|known| known.error.as_ref())) {
                self.add_row(own, &file, "failed");
                self.add_problem(own, &file, error);
            } else if let Some(known) = known {
                self.add_row(own, &file, &format!("loaded {}", abridged(&known.images)));
            } else if images::is_archive(&name) {
                self.add_pending(own, &file, "pending");
            } else {
                self.add_row(own, &file, "ignored: not .tar, .tar.gz, .tgz or .tar.zst");
            }
        }
        Ok(())
    }

    fn add_manifests(&mut self, host: &Host) -> Result<()> {
        let (own, listing, inventory) =
            (&host.machine.name, Listing::of(&host.path(MANIFESTS)), Inventory::load(host)?);
        if inventory.is_empty() && !manifest::has_files(&listing) {
            return Ok(());
        }
        if !host.machine.control_plane {
            self.add_row(own, "manifests/", "ignored: only control planes apply manifests");
        } else if inventory.fingerprint == listing.fingerprint() {
            self.add_inventory(own, &inventory);
        } else {
            self.add_pending(own, "manifests/", "pending: the agent has not finished with the last change");
        }
        Ok(())
    }

    fn add_inventory(&mut self, host: &str, inventory: &Inventory) {
        for (name, status) in &inventory.files {
            let file = format!("manifests/{}", if name == ROOT { "" } else { name });
            let counts = format!("applied {}/{}", status.applied, status.objects);
            let state = match (status.errors.is_empty(), status.objects) {
                _ if status.ignored => manifest::IGNORED.to_owned(),
                (true, _) => counts,
                (false, 0) => "failed".to_owned(),
                (false, _) => format!("failed, {counts}"),
            };
            self.add_row(host, &file, &state);
            status.errors.iter().for_each(|error| self.add_problem(host, &file, error));
        }
        let undeclared = Vec::from_iter(inventory.undeclared().map(ToString::to_string));
        if !undeclared.is_empty() {
            let state =
                if inventory.has_errors() { "kept until the errors are fixed" } else { "no longer declared" };
            self.add_pending(host, "manifests/", &format!("{state}: {}", abridged(&undeclared)));
        } else if inventory.files.is_empty() {
            self.add_pending(host, "manifests/", "pending");
        }
    }

    fn add_row(&mut self, host: &str, file: &str, state: &str) {
        self.rows.push([host, file, state].map(escape_line));
    }

    fn add_pending(&mut self, host: &str, file: &str, state: &str) {
        self.add_row(host, file, state);
        self.is_pending = true;
    }

    fn add_problem(&mut self, host: &str, file: &str, error: &str) {
        self.problems.push(escape_line(&format!("{file} on {host}: {error}")));
    }

    pub fn print(&self) {
        let header = ["HOST", "ADD-ON", "STATE"].map(str::to_owned);
        let rows = || std::iter::once(&header).chain(&self.rows);
        let [first, second] = [0, 1].map(|column| rows().map(|row| row[column].len()).max().unwrap_or(0));
        rows().for_each(|[host, file, state]| println!("{host:first$}  {file:second$}  {state}"));
    }
}

fn abridged(names: &[String]) -> String {
    match names.split_at(names.len().min(MAX_NAMED)) {
        (all, []) => all.join(", "),
        (first, rest) => format!("{} and {} more", first.join(", "), rest.len()),
    }
}
