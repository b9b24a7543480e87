//! `wlctl auth reconcile` (upstream's RBAC `reconciliation` package).

use std::collections::HashSet;

use anyhow::{Result, ensure};
use api::jsonpath::plain;
use clap::Args;
use client::{Target, WriteOptions};
use serde::Deserialize;
use serde_json::{Value, json};

use super::rules::{Rule, uncovered};
use crate::failures::Failures;
use crate::kubeconfig::fields;
use crate::manifests::{FileArgs, Manifest};
use crate::output::PrintArgs;
use crate::selection::ResourceInfo;
use crate::session::Session;
use crate::writing::{self, DryRunArgs};

const GROUP: &str = "rbac.authorization.k8s.io";
const AUTOUPDATE: &str = "rbac.authorization.kubernetes.io/autoupdate";

#[derive(Args, Debug)]
pub(crate) struct ReconcileArgs {
    #[command(flatten)]
    files: FileArgs,
    /// Remove permissions that are not in the manifests from the roles.
    #[arg(long)]
    remove_extra_permissions: bool,
    /// Remove subjects that are not in the manifests from the bindings.
    #[arg(long)]
    remove_extra_subjects: bool,
    #[command(flatten)]
    dry_run: DryRunArgs,
    #[command(flatten)]
    print: PrintArgs,
}

/// The desired object, and its differences from the live one.
struct Plan {
    object: Value,
    /// `create`, `update` or `recreate`; empty if nothing changes.
    operation: &'static str,
    missing: Vec<String>,
    extra: Vec<String>,
}

impl ReconcileArgs {
    pub(crate) async fn run(self, session: &Session) -> Result<()> {
        ensure!(!self.files.is_empty(), "must specify one of -f and -k");
        self.print.format()?;
        let mut failures = Failures::default();
        let ensure_v1 = |object: &Value, source: &str| {
            let version =
                object["apiVersion"].as_str().and_then(|text| text.strip_prefix(GROUP)?.strip_prefix('/'));
            ensure!(version.is_none_or(|version| version == "v1"), "{source}: only {GROUP}/v1 is supported");
            Ok(())
        };
        for manifest in self.files.read_checked(session, "", ensure_v1, &mut failures).await? {
            if manifest.kind.group == GROUP {
                failures.record(self.reconcile(session, manifest).await);
            }
        }
        failures.into_result()
    }

    async fn reconcile(&self, session: &Session, manifest: Manifest) -> Result<()> {
        manifest.ensure_named()?;
        let collection = manifest.kind.target(&manifest.namespace);
        let target = collection.clone().named(manifest.name());
        let present = writing::get_optional(session, &target).await?;
        let is_protected =
            present.as_ref().is_some_and(|object| object["metadata"]["annotations"][AUTOUPDATE] == "false");
        let is_binding = manifest.kind.kind.ends_with("Binding");
        let removes = if is_binding { self.remove_extra_subjects } else { self.remove_extra_permissions };
        let mut plan = plan(present.as_ref(), &manifest.object, is_binding, removes)?;
        let dry_run = self.dry_run.dry_run;
        if !is_protected && !dry_run.is_client() {
            let options =
                WriteOptions { field_manager: "kubectl", dry_run: dry_run.is_server(), ..Default::default() };
            plan.object = write(session, &collection, present.as_ref(), &plan, &options).await?;
        }
        self.print.report(
            &ResourceInfo { kind: manifest.kind, object: plan.object },
            &format!("reconciled{}", dry_run.suffix()),
        )?;
        match plan.operation {
            "" => {}
            operation if is_protected => {
                eprintln!("\treconciliation required {operation}, but object opted out ({AUTOUPDATE}: false)")
            }
            operation => eprintln!("\treconciliation required {operation}"),
        }
        let what = if is_binding { "subjects" } else { "rules" };
        for (title, lines) in
            [(format!("missing {what} added"), plan.missing), (format!("extra {what} removed"), plan.extra)]
        {
            if !lines.is_empty() {
                eprintln!("\t{title}:\n\t\t{}", lines.join("\n\t\t"));
            }
        }
        Ok(())
    }
}

async fn write(
    session: &Session,
    collection: &Target,
    present: Option<&Value>,
    plan: &Plan,
    options: &WriteOptions<'_>,
) -> Result<Value> {
    let target = collection.clone().named(&plain(&plan.object["metadata"]["name"]));
    match (plan.operation, present) {
        ("", _) => return Ok(plan.object.clone()),
        ("update", _) => return writing::update(session, &target, &plan.object, options).await,
        (_, Some(present)) => {
            // The old binding is deleted only once the server has found nothing else wrong with the new one.
            let trial = WriteOptions { dry_run: true, ..*options };
            if let Err(error) = writing::create(session, collection, &plan.object, &trial).await
                && !error.downcast_ref().is_some_and(client::Error::is_already_exists)
            {
                return Err(error);
            }
            if options.dry_run {
                return Ok(plan.object.clone());
            }
            let options = json!({"preconditions": {"uid": present["metadata"]["uid"]}});
            writing::delete(session, &target, options).await?;
        }
        _ if collection.namespace.is_empty() => {}
        _ => {
            let namespaces = session.kinds().await?.resolve("namespaces")?[0].target("");
            let namespace = namespaces.clone().named(&collection.namespace);
            if session.client.get(&namespace).await.is_err_and(|error| error.is_not_found()) {
                let namespace = json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": collection.namespace}});
                writing::create(session, &namespaces, &namespace, options).await?;
            }
        }
    }
    writing::create(session, collection, &plan.object, options).await
}

fn plan(present: Option<&Value>, wanted: &Value, is_binding: bool, removes: bool) -> Result<Plan> {
    let key = if is_binding { "subjects" } else { "rules" };
    ensure!(
        wanted[key].is_null() || wanted[key].is_array(),
        "{key} of {} must be a list",
        wanted["metadata"]["name"]
    );
    let list = |object: &Value, key: &str| object[key].as_array().cloned().unwrap_or_default();
    let role = |object: &Value| [&object["roleRef"]["kind"], &object["roleRef"]["name"]].map(Value::clone);
    let Some(present) = present.filter(|present| role(present) == role(wanted)) else {
        let missing =
            list(wanted, key).iter().map(|item| describe(item, is_binding)).collect::<Result<_>>()?;
        let (operation, missing) =
            if present.is_some() { ("recreate", Vec::new()) } else { ("create", missing) };
        return Ok(Plan { object: wanted.clone(), operation, missing, extra: Vec::new() });
    };
    let mut object = present.clone();
    for map in ["labels", "annotations"] {
        for (name, value) in
            fields(&wanted["metadata"][map]).filter(|(name, _)| present["metadata"][map][name].is_null())
        {
            object["metadata"][map][name] = value.clone();
        }
    }
    let (desired, existing) = (list(wanted, key), list(present, key));
    let missing = missing_from(&existing, &desired, is_binding)?;
    // The rules of an aggregated role belong to the aggregation controller.
    let replaces = removes && !wanted["aggregationRule"].is_object();
    let extra = if replaces { missing_from(&desired, &existing, is_binding)? } else { Vec::new() };
    if !missing.is_empty() || !extra.is_empty() {
        object[key] = if replaces { desired } else { [existing, missing.clone()].concat() }.into();
    }
    let [old, new] = [present, wanted].map(|role| list(&role["aggregationRule"], "clusterRoleSelectors"));
    let [in_old, in_new] = [&old, &new].map(|selectors| selectors.iter().collect::<HashSet<_>>());
    let kept = old.iter().filter(|selector| !removes || in_new.contains(selector));
    let selectors: Vec<_> = kept.chain(new.iter().filter(|selector| !in_old.contains(selector))).collect();
    if wanted["aggregationRule"].is_object() {
        object["aggregationRule"] = json!({"clusterRoleSelectors": selectors});
    } else if let Some(object) = object.as_object_mut() {
        object.remove("aggregationRule");
    }
    let texts = |all: Vec<Value>| all.iter().map(|item| describe(item, is_binding)).collect::<Result<_>>();
    Ok(Plan {
        operation: if object == *present { "" } else { "update" },
        object,
        missing: texts(missing)?,
        extra: texts(extra)?,
    })
}

/// Returns the subjects or permissions of `wanted` that `present` lacks.
fn missing_from(present: &[Value], wanted: &[Value], is_binding: bool) -> Result<Vec<Value>> {
    if is_binding {
        let key = |subject: &Value| ["kind", "name", "namespace"].map(|field| plain(&subject[field]));
        let present: HashSet<_> = present.iter().map(key).collect();
        return Ok(wanted.iter().filter(|subject| !present.contains(&key(subject))).cloned().collect());
    }
    let rules = |all: &[Value]| all.iter().map(Rule::deserialize).collect::<Result<Vec<_>, _>>();
    Ok(uncovered(&rules(present)?, &rules(wanted)?)?.iter().map(|rule| json!(rule)).collect())
}

fn describe(item: &Value, is_subject: bool) -> Result<String> {
    if !is_subject {
        return Ok(Rule::deserialize(item)?.to_string());
    }
    let [kind, group, name, namespace] =
        ["kind", "apiGroup", "name", "namespace"].map(|field| plain(&item[field]));
    Ok(format!("{{Kind:{kind} APIGroup:{group} Name:{name} Namespace:{namespace}}}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn subjects_and_selectors_are_reconciled_at_linear_cost() {
        let object = |names: std::ops::Range<usize>| {
            let items: Vec<_> = names.map(|name| json!({"kind": "User", "name": name.to_string()})).collect();
            json!({"subjects": items, "aggregationRule": {"clusterRoleSelectors": items}})
        };
        assert_eq!(plan(Some(&object(0..2)), &object(1..3), true, false).unwrap().object, object(0..3));
        let removed = plan(Some(&object(0..2)), &object(1..3), true, true).unwrap().object;
        assert_eq!(removed["aggregationRule"], object(1..3)["aggregationRule"]);
        let input = |size| [object(0..size), object(size..2 * size)];
        extremes::assert_linear("reconcile", 200, input, |[present, wanted]| {
            plan(Some(present), wanted, true, true).unwrap().object
        });
    }
}
