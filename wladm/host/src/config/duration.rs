//! The durations in a configuration.

use jiff::SignedDuration;
use serde::{Deserialize, Serialize};

/// A duration that is written as in a flag. It is serialized with hours as the largest unit, since release 0.5 reads
/// no days.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct ConfigDuration(pub SignedDuration);

impl TryFrom<String> for ConfigDuration {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        process::flags::duration(&text)?.try_into().map(Self).map_err(|_| "it is too long".to_owned())
    }
}

impl From<ConfigDuration> for String {
    fn from(duration: ConfigDuration) -> Self {
        // The alternate form is `12h`, not `PT12H`.
        format!("{:#}", duration.0)
    }
}
