//! An atomic nftables transaction.

use super::Family;
use netlink::Message;

/// Commands in nft's language, and their netlink encoding if they only change plain elements.
#[derive(Debug)]
pub(crate) struct Transaction {
    /// The commands; empty if there is nothing to do.
    pub(super) commands: String,
    pub(super) messages: Option<Vec<Message>>,
    /// Tables that the commands replace and that have an affinity map.
    pub(super) with_affinity: Vec<(Family, &'static str)>,
    /// Rules that libnftables cannot compile. They are added right after the commands, which create their chains.
    pub(super) encoded_rules: Vec<Message>,
}

impl Default for Transaction {
    fn default() -> Self {
        Self { messages: Some(Vec::new()), ..String::new().into() }
    }
}

impl From<String> for Transaction {
    fn from(commands: String) -> Self {
        Self { commands, messages: None, with_affinity: Vec::new(), encoded_rules: Vec::new() }
    }
}

impl Transaction {
    /// Whether there is nothing to do.
    pub(crate) fn is_empty(&self) -> bool {
        self.commands.is_empty()
    }

    /// Appends commands, with their netlink encoding if they have one.
    pub(super) fn push(&mut self, commands: &str, messages: Option<Vec<Message>>) {
        self.commands.push_str(commands);
        self.messages = self.messages.take().zip(messages).map(|(all, more)| [all, more].concat());
    }
}
