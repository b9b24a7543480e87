//! A pod's backup hooks, from the annotations that Velero defines. Upstream: Velero's `internal/hook`.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use client::Object;
use k8s_openapi::api::core::v1::Pod;

use crate::volumes::transfer::backup_requests::{Hook, PodHooks};

const DOMAIN: &str = "hook.backup.velero.io/";
const PRE: &str = "pre.";
const POST: &str = "post.";
/// Keys without a phase give the pre hook of a pod that has no `pre.` command.
const LEGACY: &str = "";
const FIELDS: [&str; 4] = ["command", "container", "on-error", "timeout"];
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(30);

impl PodHooks {
    /// Fails if either hook cannot run, so that no pre hook runs without its post hook. Annotations that Velero would
    /// ignore are ignored too, and added to `warnings`.
    pub(super) fn of(pod: &Pod, warnings: &mut Vec<String>) -> Result<Option<Self>> {
        let annotations = pod.metadata.annotations.iter().flatten();
        let mut unread = BTreeMap::from_iter(
            annotations
                .filter(|(key, value)| key.contains(DOMAIN) && !value.is_empty())
                .map(|(key, value)| (key.as_str(), value.as_str())),
        );

        let mut read = |phase| Hook::take(pod, phase, &mut unread, warnings);
        let pre = match read(PRE)? {
            None => read(LEGACY)?,
            hook => hook,
        };
        let post = read(POST)?;

        let key = pod.key();
        warnings.extend(unread.keys().next().map(|name| {
            format!("the annotation {name} of the pod {key} is ignored: it is misspelled, or its command is not used")
        }));
        let has_hooks = pre.is_some() || post.is_some();
        Ok(has_hooks.then(|| Self { pod: key.to_string(), uid: pod.uid().to_owned(), pre, post }))
    }
}

impl Hook {
    /// Takes the annotations of one phase out of `unread`, if they include a command.
    fn take(
        pod: &Pod,
        phase: &str,
        unread: &mut BTreeMap<&str, &str>,
        warnings: &mut Vec<String>,
    ) -> Result<Option<Self>> {
        let name = |field: &str| format!("{phase}{DOMAIN}{field}");
        let origin = |field: &str| format!("the annotation {} of the pod {}", name(field), pod.key());
        let Some(command) = unread.get(name("command").as_str()).copied() else { return Ok(None) };
        let [_, container, on_error, timeout] = FIELDS.map(|field| unread.remove(name(field).as_str()));

        // Both modes give a copy, which is marked if the hook fails.
        if !matches!(on_error, None | Some("Fail" | "Continue")) {
            warnings.push(format!("{} is ignored: it must be Fail or Continue", origin("on-error")));
        }
        let timeout = timeout.map_or(Some(DEFAULT_TIMEOUT), parse_timeout).unwrap_or_else(|| {
            warnings.push(format!("{} is ignored: it must be a duration such as 90s", origin("timeout")));
            DEFAULT_TIMEOUT
        });

        Ok(Some(Self {
            container: choose_container(pod, container)
                .with_context(|| format!("{} names no container or sidecar", origin("container")))?,
            command: parse_command(command).with_context(|| format!("{} is invalid", origin("command")))?,
            timeout,
        }))
    }
}

/// A JSON array, or else the path of a binary. An error omits the text, which may hold a password.
fn parse_command(text: &str) -> Result<Vec<String>> {
    if !text.starts_with('[') {
        return Ok(vec![text.to_owned()]);
    }

    let command: Vec<String> =
        serde_json::from_str(text).ok().context("it is not a JSON array of strings")?;
    ensure!(!command.is_empty(), "it is an empty array");
    Ok(command)
}

/// As in Velero, zero is the default, and a negative duration is no limit but that of all hooks.
fn parse_timeout(text: &str) -> Option<Duration> {
    let timeout = api::duration::parse(text)?;
    Some(if timeout.is_zero() { DEFAULT_TIMEOUT } else { timeout.try_into().unwrap_or(Duration::MAX) })
}

fn choose_container(pod: &Pod, wanted: Option<&str>) -> Option<String> {
    let spec = pod.spec.as_ref()?;
    let init_containers = spec.init_containers.iter().flatten();
    let sidecars = init_containers.filter(|container| container.restart_policy.as_deref() == Some("Always"));

    let mut names = spec.containers.iter().chain(sidecars).map(|container| &container.name);
    names.find(|name| wanted.is_none_or(|wanted| wanted == *name)).cloned()
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    /// Parses annotations whose keys have `@` for the domain.
    fn parse(annotations: Value) -> (Result<Option<PodHooks>>, Vec<String>) {
        let annotations: Value = serde_json::from_str(&annotations.to_string().replace('@', DOMAIN)).unwrap();
        let pod = json!({
            "metadata": {"namespace": "shop", "name": "db", "uid": "1", "annotations": annotations},
            "spec": {
                "containers": [{"name": "first"}, {"name": "second"}],
                "initContainers": [{"name": "init"}, {"name": "sidecar", "restartPolicy": "Always"}],
            },
        });

        let mut warnings = Vec::new();
        (PodHooks::of(&api::decode::from_value(&pod).unwrap(), &mut warnings), warnings)
    }

    fn hook(container: &str, command: &[&str], timeout: Duration) -> Option<Hook> {
        let command = command.iter().map(|word| (*word).to_owned()).collect();
        Some(Hook { container: container.to_owned(), command, timeout })
    }

    #[test]
    fn annotations_mean_what_they_do_in_velero() {
        let seconds = Duration::from_secs;
        let plain = |binary| hook("first", &[binary], seconds(30));
        for (annotations, pre, post, warning) in [
            (json!({"pre.@command": "", "other": "x"}), None, None, None),
            (json!({"pre.@command": "/bin/sync -f"}), plain("/bin/sync -f"), None, None),
            (json!({"@command": "old", "post.@command": "after"}), plain("old"), plain("after"), None),
            (json!({"@command": "old", "pre.@command": "new"}), plain("new"), None, Some("not used")),
            (json!({"@command": "old", "pre.@container": "second"}), plain("old"), None, Some("pre.hook")),
            (
                json!({"post.@command": r#"["sh", "-c", "a b"]"#, "post.@container": "sidecar", "post.@timeout": "1m30s"}),
                None,
                hook("sidecar", &["sh", "-c", "a b"], seconds(90)),
                None,
            ),
            (
                json!({"pre.@command": "a", "pre.@timeout": "0s", "pre.@on-error": "Continue"}),
                plain("a"),
                None,
                None,
            ),
            (
                json!({"pre.@command": "a", "pre.@timeout": "-1s"}),
                hook("first", &["a"], Duration::MAX),
                None,
                None,
            ),
            (json!({"pre.@command": "a", "pre.@timeout": "300"}), plain("a"), None, Some("such as 90s")),
            (
                json!({"pre.@command": "a", "pre.@on-error": "fail"}),
                plain("a"),
                None,
                Some("Fail or Continue"),
            ),
            (json!({"pre.@comand": "a"}), None, None, Some("misspelled")),
        ] {
            let (hooks, warnings) = parse(annotations.clone());

            let found = hooks.unwrap().map_or((None, None), |hooks| (hooks.pre, hooks.post));
            assert_eq!(found, (pre, post), "{annotations}");
            assert_eq!(warnings.len(), usize::from(warning.is_some()), "{annotations}: {warnings:?}");
            assert!(warnings.concat().contains(warning.unwrap_or_default()), "{warnings:?}");
        }
    }

    #[test]
    fn a_post_hook_that_cannot_run_keeps_the_pre_hook_from_running() {
        for (command, container, expected) in [
            ("['mysql', '-phunter2']", "first", "not a JSON array"),
            (r#"["hunter2", 1]"#, "first", "not a JSON array"),
            ("[]", "first", "empty"),
            ("thaw", "init", "names no container"),
        ] {
            let annotations =
                json!({"pre.@command": "freeze", "post.@command": command, "post.@container": container});

            let error = format!("{:#}", parse(annotations).0.unwrap_err());
            assert!(
                error.contains(expected) && error.contains("shop/db") && !error.contains("hunter2"),
                "{error}"
            );
        }
    }
}
