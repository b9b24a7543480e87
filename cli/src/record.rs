//! `--record`: stores the command line in an annotation of the objects that it writes (kubectl's `RecordFlags`).

use clap::{Arg, ArgAction};
use serde_json::{Value, json};

use crate::flags::Scan;

/// The annotation that `rollout history` shows.
pub(crate) const CHANGE_CAUSE: &str = "kubernetes.io/change-cause";
/// Flags whose values must not reach everyone who can read the object.
const CREDENTIALS: [&str; 3] = ["token", "password", "proxy-url"];
/// The spellings of true that boolean flags accept.
const TRUE: [&str; 6] = ["true", "t", "yes", "y", "on", "1"];

/// The flag, for `#[command(arg = record::flag())]`. Commands use it through the session's [`Recorder`].
pub(crate) fn flag() -> Arg {
    let help = "Store this command line in the kubernetes.io/change-cause annotation; deprecated in kubectl";
    Arg::new("record").long("record").action(ArgAction::SetTrue).help(help)
}

/// Holds the change cause if `--record` is set, and otherwise does nothing.
#[derive(Clone, Debug, Default)]
pub(crate) struct Recorder(Option<String>);

impl Recorder {
    /// Builds the change cause: the arguments, and then the flags in their long form.
    pub(crate) fn new(binary: &str, scan: &Scan<'_>) -> Self {
        if !scan.value("record").is_some_and(|value| TRUE.contains(&value.to_lowercase().as_str())) {
            return Self(None);
        }
        let mut words = vec![binary.to_owned(), scan.verbs.join(" ")];
        words.extend(scan.positionals.iter().map(|index| scan.rest[*index].display().to_string()));
        words.extend(scan.flags.iter().map(|(name, value)| {
            format!("--{name}={}", if CREDENTIALS.contains(&name.as_str()) { "CLASSIFIED" } else { value })
        }));
        Self(Some(words.join(" ")))
    }

    /// The merge patch that sets the annotation.
    pub(crate) fn patch(&self) -> Option<Value> {
        self.0.as_ref().map(|cause| json!({"metadata": {"annotations": {CHANGE_CAUSE: cause}}}))
    }

    /// Sets the annotation in an object, or in a merge patch.
    pub(crate) fn record(&self, object: &mut Value) {
        if let Some(patch) = self.patch() {
            *object = api::patch::merge(object, &patch);
        }
    }
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use super::*;
    use crate::flags::tests::words;

    #[test]
    fn the_change_cause_has_long_flags_and_no_credentials() {
        let root = crate::Arguments::command();
        let cause = |line| Recorder::new("k", &Scan::new(&root, &words(line))).0;
        assert_eq!(
            cause("k --token t run -itn a web --password=p --record -oname -- ls -l").unwrap(),
            "k run web ls -l --token=CLASSIFIED --stdin=true --tty=true --namespace=a --password=CLASSIFIED --record=true --output=name"
        );
        assert_eq!(cause("k run web --record --record=false"), None);
        assert_eq!(cause("k run web -- --record"), None);
    }
}
