//! Widens the time limits of a recorded workload, so that the machine's speed does not decide the order of its events.

use serde_json::Value;

/// Sleeps during which another container must start, or a probe must run.
const SLEEPS: [(&str, &str); 3] = [("sleep 3", "sleep 20"), ("sleep 4", "sleep 20"), ("sleep 8", "sleep 30")];

/// Changes a manifest in place. What it must go through stays the same.
pub fn widen(manifest: &mut Value) {
    match manifest {
        Value::Array(items) => items.iter_mut().for_each(widen),
        Value::Object(fields) => {
            for (name, value) in fields {
                match name.as_str() {
                    // The containers must have started by then.
                    "activeDeadlineSeconds" => *value = 40.into(),
                    "livenessProbe" | "readinessProbe" | "startupProbe" => {
                        value["timeoutSeconds"] = 30.into()
                    }
                    _ => widen(value),
                }
            }
        }
        Value::String(script) => {
            let longer = |command| {
                SLEEPS.iter().find(|(short, _)| *short == command).map_or(command, |(_, long)| *long)
            };
            *script = script.split("; ").map(longer).collect::<Vec<&str>>().join("; ");
        }
        _ => {}
    }
}
