//! The containers of a pod or template.

use api::quantity::Quantity;
use serde_json::Value;

use super::text::{PrefixWriter, concat, fill, or_none};
use crate::lookup::Lookup;

/// Describes all containers. `level` is 0 for a pod and 1 for a template.
pub(super) fn describe_all(text: &mut PrefixWriter, level: usize, pod: &Value) {
    for (title, field, statuses) in [
        ("Init Containers:", "initContainers", "status.initContainerStatuses"),
        ("Containers:", "containers", "status.containerStatuses"),
        ("Ephemeral Containers:", "ephemeralContainers", "status.ephemeralContainerStatuses"),
    ] {
        let containers = pod["spec"].items(field);
        if !containers.is_empty() {
            text.line(level, title);
        }
        let statuses = pod.items_by(statuses, "name");
        for container in containers {
            text.line(1, &format!("{}{}:", " ".repeat(level), container.text("name")));
            describe(text, container, statuses.get(container.text("name")).copied().unwrap_or(&Value::Null));
            environment(text, container, if level == 0 { pod } else { &Value::Null });
            mounts(text, container);
        }
    }
}

pub(super) fn resources(text: &mut PrefixWriter, level: usize, resources: &Value) {
    amounts(text, level, "Limits:", &resources["limits"]);
    amounts(text, level, "Requests:", &resources["requests"]);
}

/// A titled map of quantities, if it has any.
pub(super) fn amounts(text: &mut PrefixWriter, level: usize, title: &str, amounts: &Value) {
    if !amounts.entries("").is_empty() {
        text.line(level, title);
    }
    amounts.entries("").into_iter().for_each(|(name, amount)| text.field(level + 1, name, amount.text("")));
}

fn describe(text: &mut PrefixWriter, container: &Value, status: &Value) {
    text.optional(2, status, &["Container ID:\t{containerID}"]);
    text.field(2, "Image", container.text("image"));
    text.optional(2, status, &["Image ID:\t{imageID}"]);
    for (title, template) in
        [("Port", "{containerPort}/{protocol}"), ("Host Port", "{hostPort|0}/{protocol}")]
    {
        let port = |port: &Value| concat(&[template, " ({name?})"], port);
        let ports: Vec<String> = container.items("ports").iter().map(port).collect();
        text.field(
            2,
            &format!("{title}{}", if ports.len() > 1 { "s" } else { "" }),
            &or_none(ports.join(", ")),
        );
    }
    let seccomp = ["SeccompProfile:\t{type}", "  LocalhostProfile:\t{localhostProfile?}"];
    text.optional(2, container.at("securityContext.seccompProfile"), &seccomp);
    for (title, field) in [("Command:", "command"), ("Args:", "args")] {
        if !container.items(field).is_empty() {
            text.line(2, title);
        }
        container.texts(field).iter().flat_map(|word| word.split('\n')).for_each(|line| text.line(3, line));
    }
    if !status.is_null() {
        state(text, "State", &status["state"]);
        if status.has("lastState.terminated") {
            state(text, "Last State", &status["lastState"]);
        }
        text.lines(2, status, &["Ready:\t{Bool ready}", "Restart Count:\t{restartCount|0}"]);
    }
    resources(text, 2, &container["resources"]);
    for (title, field) in
        [("Liveness", "livenessProbe"), ("Readiness", "readinessProbe"), ("Startup", "startupProbe")]
    {
        if container.has(field) {
            text.field(2, title, &probe(&container[field]));
        }
    }
}

fn state(text: &mut PrefixWriter, title: &str, state: &Value) {
    if state.has("running") {
        text.field(2, title, "Running");
        text.lines(3, state, &["Started:\t{time running.startedAt}"]);
    } else if state.has("terminated") {
        let end = &state["terminated"];
        text.field(2, title, "Terminated");
        text.lines(
            3,
            end,
            &["Reason:\t{reason?}", "Message:\t{message?}", "Exit Code:\t{exitCode|0}", "Signal:\t{signal?}"],
        );
        text.lines(3, end, &["Started:\t{time startedAt}", "Finished:\t{time finishedAt}"]);
    } else {
        text.field(2, title, "Waiting");
        text.lines(3, state, &["Reason:\t{waiting.reason?}"]);
    }
}

fn probe(probe: &Value) -> String {
    let actions = [
        "exec {list exec.command?}",
        "tcp-socket {tcpSocket.host}:{tcpSocket.port?}",
        "grpc <pod>:{grpc.port?} {grpc.service}",
    ];
    let action =
        actions.into_iter().find_map(|action| fill(action, probe)).or_else(|| url(&probe["httpGet"]));
    let timing = "delay={initialDelaySeconds|0}s timeout={timeoutSeconds|0}s period={periodSeconds|0}s \
                  #success={successThreshold|0} #failure={failureThreshold|0}";
    format!("{} {}", action.as_deref().unwrap_or("unknown"), fill(timing, probe).unwrap_or_default())
}

/// Formats an HTTP probe's URL, escaping the path as Go does.
fn url(get: &Value) -> Option<String> {
    let origin = if get.text("host").contains(':') {
        "{lower scheme}://[{host}]:{port?}"
    } else {
        "{lower scheme}://{host}:{port?}"
    };
    let path = get.text("path");
    let slash = if path.is_empty() || path.starts_with('/') { "" } else { "/" };
    let escaped = path.chars().map(|character| match character.to_string() {
        kept if "$&+,/:;=@".contains(character) => kept,
        other => client::rest::escape(&other),
    });
    Some(format!("http-get {}{slash}{}", fill(origin, get)?, escaped.collect::<String>()))
}

fn environment(text: &mut PrefixWriter, container: &Value, pod: &Value) {
    if !container.items("envFrom").is_empty() {
        text.line(2, "Environment Variables from:");
    }
    for source in container.items("envFrom") {
        let (kind, from) = if source.has("configMapRef") {
            ("ConfigMap", &source["configMapRef"])
        } else {
            ("Secret", &source["secretRef"])
        };
        let prefix = fill(" with prefix '{prefix?}'", source).unwrap_or_default();
        text.line(
            3,
            &format!("{}\t{kind}{prefix}\tOptional: {}", from.text("name"), from["optional"] == true),
        );
    }
    text.line(2, if container.items("env").is_empty() { "Environment:\t<none>" } else { "Environment:" });
    for variable in container.items("env") {
        let value = match variable.entries("valueFrom").first() {
            None => Some(variable.text("value").replace('\n', "\n      \t")),
            Some(("secretKeyRef", from)) => {
                fill("<set to the key '{key}' in secret '{name}'>\tOptional: {optional|false}", from)
            }
            Some(("configMapKeyRef", from)) => {
                fill("<set to the key '{key}' of config map '{name}'>\tOptional: {optional|false}", from)
            }
            Some(("fieldRef", from)) => {
                let path = from.text("fieldPath");
                let value =
                    if matches!(path, "metadata.name" | "metadata.namespace") { pod.text(path) } else { "" };
                Some(format!("{value} ({}:{path})", from.text("apiVersion")))
            }
            Some(("resourceFieldRef", from)) => Some(resource_value(container, from)),
            Some(_) => None,
        };
        value.into_iter().for_each(|value| text.field(3, variable.text("name"), &value));
    }
}

fn resource_value(container: &Value, from: &Value) -> String {
    let resource = from.text("resource");
    let milli = |text: &str| u128::try_from(Quantity::parse(text).unwrap_or_default().milli()).unwrap_or(0);
    let divisor = Some(milli(from.text("divisor"))).filter(|divisor| *divisor > 0).unwrap_or(1000);
    match milli(container["resources"].text(resource)).div_ceil(divisor) {
        0 if matches!(resource, "limits.cpu" | "limits.memory") => format!("node allocatable ({resource})"),
        value => format!("{value} ({resource})"),
    }
}

fn mounts(text: &mut PrefixWriter, container: &Value) {
    let mut mounts = container.items("volumeMounts").to_vec();
    let none = if mounts.is_empty() { "\t<none>" } else { "" };
    mounts.sort_by(|a, b| a.text("mountPath").cmp(b.text("mountPath")));
    text.line(2, &format!("Mounts:{none}"));
    for mount in &mounts {
        let mode = if mount["readOnly"] == true { "ro" } else { "rw" };
        let path = mount["subPath"].as_str().map(|path| format!(",path={path:?}")).unwrap_or_default();
        text.line(3, &format!("{} from {} ({mode}{path})", mount.text("mountPath"), mount.text("name")));
    }
    let mut devices = container.items("volumeDevices").to_vec();
    devices.sort_by(|a, b| a.text("devicePath").cmp(b.text("devicePath")));
    text.section(2, &format!("Devices:{none}"), &devices, &["{devicePath} from {name}"]);
}
