//! `wlctl set subject`, and the flags that name the subjects of a role binding.

use anyhow::{Result, bail, ensure};
use clap::Args;
use serde_json::{Value, json};

use super::{Change, TargetArgs, set_list};
use crate::lookup::Lookup;
use crate::selection::ResourceInfo;
use crate::session::Session;

#[derive(Args, Debug)]
pub(crate) struct SubjectArgs {
    /// A user to bind.
    #[arg(long, value_name = "NAME")]
    user: Vec<String>,
    /// A group to bind.
    #[arg(long, value_name = "NAME")]
    group: Vec<String>,
    /// A ServiceAccount to bind.
    #[arg(long, value_name = "NAMESPACE:NAME")]
    serviceaccount: Vec<String>,
}

#[derive(Args, Debug)]
pub(crate) struct SetSubjectArgs {
    #[command(flatten)]
    target: TargetArgs,
    #[command(flatten)]
    subjects: SubjectArgs,
}

impl SubjectArgs {
    /// Builds the subjects. ServiceAccounts given as `:NAME` get `namespace`, unless it is empty.
    pub(crate) fn subjects(&self, namespace: &str) -> Result<Vec<Value>> {
        let mut subjects = Vec::new();
        for (kind, names) in [("User", &self.user), ("Group", &self.group)] {
            for name in names {
                subjects.push(json!({"apiGroup": "rbac.authorization.k8s.io", "kind": kind, "name": name}));
            }
        }
        for account in &self.serviceaccount {
            let (namespace, name) = match account.split(':').collect::<Vec<_>>()[..] {
                ["", name] if !namespace.is_empty() && !name.is_empty() => (namespace, name),
                [namespace, name] if !name.is_empty() => (namespace, name),
                _ => bail!("serviceaccount must be <namespace>:<name>"),
            };
            subjects.push(json!({"kind": "ServiceAccount", "namespace": namespace, "name": name}));
        }
        Ok(subjects)
    }
}

impl SetSubjectArgs {
    pub(super) async fn run(self, session: &Session) -> Result<()> {
        let added = self.subjects.subjects(&session.namespace)?;
        ensure!(!added.is_empty(), "you must specify at least one value of user, group or serviceaccount");
        let edit = |found: &mut ResourceInfo| {
            ensure!(
                matches!(found.kind.kind.as_str(), "RoleBinding" | "ClusterRoleBinding"),
                "setting subjects is only supported for RoleBinding/ClusterRoleBinding"
            );
            let mut subjects = found.object.items("subjects").to_vec();
            for subject in &added {
                if !subjects.contains(subject) {
                    subjects.push(subject.clone());
                }
            }
            set_list(&mut found.object, "subjects", subjects);
            Ok(())
        };
        let failure = "failed to patch subjects to rolebinding:";
        let change = Change { operation: "subjects updated", failure, reports_unchanged: false, edit: &edit };
        self.target.update(session, change).await
    }
}
