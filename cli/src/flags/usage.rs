//! Words clap's usage errors as cobra, pflag and kubectl do, since scripts match them.

use clap::error::{ContextKind, ContextValue, Error, ErrorKind};

/// Other tools' names for a command (cobra's `SuggestFor`).
const SYNONYMS: [(&str, &str); 6] = [
    ("list", "get"),
    ("ls", "get"),
    ("rm", "delete"),
    ("remove", "delete"),
    ("inspect", "describe"),
    ("stats", "top"),
];

/// Returns kubectl's message for an error of `command`, such as `wlctl get`, or `None` to keep clap's.
pub(super) fn message(error: &Error, command: &str) -> Option<String> {
    let context = |kind| match error.get(kind) {
        Some(ContextValue::String(one)) => vec![one.as_str()],
        Some(ContextValue::Strings(many)) => many.iter().map(String::as_str).collect(),
        _ => Vec::new(),
    };
    let first = |kind| context(kind).first().copied();
    let flag = |kind| first(kind).and_then(long_name);
    Some(match error.kind() {
        ErrorKind::UnknownArgument => {
            format!("unknown flag: --{}\nSee '{command} --help' for usage.", flag(ContextKind::InvalidArg)?)
        }
        ErrorKind::InvalidSubcommand => {
            let name = first(ContextKind::InvalidSubcommand)?;
            let synonym = SYNONYMS.iter().find(|(other, _)| *other == name && !command.contains(' '));
            // clap puts its best suggestion last.
            let similar = synonym.map(|(_, own)| *own).or(context(ContextKind::SuggestedSubcommand).pop());
            let hint = similar.map(|similar| format!("\n\nDid you mean this?\n\t{similar}"));
            format!("unknown command {name:?} for {command:?}{}", hint.unwrap_or_default())
        }
        ErrorKind::MissingRequiredArgument => {
            let names: Option<Vec<_>> = context(ContextKind::InvalidArg).into_iter().map(long_name).collect();
            format!("required flag(s) \"{}\" not set", names?.join("\", \""))
        }
        ErrorKind::ArgumentConflict => format!(
            "--{} and --{} are mutually exclusive",
            flag(ContextKind::InvalidArg)?,
            flag(ContextKind::PriorArg)?
        ),
        ErrorKind::InvalidValue | ErrorKind::ValueValidation => {
            invalid_value(flag(ContextKind::InvalidArg)?, first(ContextKind::InvalidValue)?)?
        }
        _ => return None,
    })
}

fn invalid_value(flag: &str, value: &str) -> Option<String> {
    Some(match flag {
        "validate" => format!(
            "invalid - validate option {value:?}; must be one of: strict (or true), warn, ignore (or false)"
        ),
        "dry-run" => format!(r#"Invalid dry-run value ({value}). Must be "none", "server", or "client"."#),
        "cascade" => {
            format!(r#"invalid cascade value ({value}). Must be "background", "foreground", or "orphan""#)
        }
        "request-timeout" => {
            format!("Invalid timeout value {value:?} for --request-timeout; write it as 90s, 1m30s or 2h")
        }
        _ => return None,
    })
}

/// The name in `--name <VALUE>` or `--name[=<VALUE>]`.
fn long_name(usage: &str) -> Option<&str> {
    usage.strip_prefix("--")?.split([' ', '[', '=']).next()
}
