//! Who holds the lock, and how a child command learns whom it works for.

use std::fmt;
use std::sync::OnceLock;

use anyhow::{Context, Result};
use jiff::Timestamp;
use nix::unistd::{Uid, User, gethostname};
use serde::{Deserialize, Serialize};
use tokio::process::Command;

const VARIABLE: &str = "WLADM_OPERATION";
const MAX_DESCRIPTION_CHARS: usize = 300;

static CURRENT: OnceLock<Holder> = OnceLock::new();

/// Identifies an operation.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Holder {
    pub(super) id: String,
    pub(super) description: String,
}

impl Holder {
    /// A new operation. Its description has only the command's name, since a flag may be a token.
    pub fn of_this_command() -> Self {
        let is_name = |word: &String| {
            !word.starts_with('-') && word.bytes().all(|byte| byte.is_ascii_lowercase() || byte == b'-')
        };
        let words = std::env::args_os().skip(1).take(2).map(|word| word.to_string_lossy().into_owned());
        let command = Vec::from_iter(words.take_while(is_name)).join(" ");

        let uid = Uid::current();
        let user = std::env::var("SUDO_USER").ok().or_else(|| Some(User::from_uid(uid).ok()??.name));
        let description = format!(
            "\"wladm {command}\" of {} on {} (process {}, since {:.0})",
            user.unwrap_or_else(|| uid.to_string()),
            gethostname().unwrap_or_default().display(),
            std::process::id(),
            Timestamp::now()
        );
        Self { id: format!("{:016x}", rand::random::<u64>()), description }
    }

    /// The operation for which this process has taken the lock.
    pub fn current() -> Option<&'static Self> {
        CURRENT.get()
    }

    /// Makes `command` a part of this process's operation.
    pub(crate) fn pass_to(command: &mut Command) -> Result<()> {
        if let Some(holder) = Self::current() {
            command.env(VARIABLE, serde_json::to_string(holder)?);
        }
        Ok(())
    }

    pub(super) fn inherited() -> Result<Option<Self>> {
        let Ok(json) = std::env::var(VARIABLE) else { return Ok(None) };
        serde_json::from_str(&json).with_context(|| format!("{VARIABLE} is set by wladm alone: unset it"))
    }

    pub(super) fn make_current(&self) {
        CURRENT.get_or_init(|| self.clone());
    }
}

/// Safe for a terminal, whichever host wrote it.
impl fmt::Display for Holder {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{:.MAX_DESCRIPTION_CHARS$}", crate::terminal::excerpt(&self.description))
    }
}
