//! Splits a command line into subcommands, flags and arguments before it is validated (cobra's `Find`).

use std::ffi::OsString;

use clap::{Arg, Command};

use super::{has_value, join_optional_values, split_verbs};

/// The parts of a command line. Unknown flags are taken to have no separate value.
pub(crate) struct Scan<'a> {
    root: &'a Command,
    /// The innermost subcommand, or the root.
    command: &'a Command,
    /// The canonical names of the subcommands; empty if the command is not built in.
    pub(crate) verbs: Vec<String>,
    /// All words but the binary's name and the subcommands.
    pub(crate) rest: Vec<OsString>,
    /// The indexes of the positional arguments in `rest`.
    pub(crate) positionals: Vec<usize>,
    /// Long names and values, in order. A flag without a value has `true`.
    pub(crate) flags: Vec<(String, String)>,
}

impl<'a> Scan<'a> {
    /// Scans `words`, the first of which is the binary's name.
    pub(crate) fn new(root: &'a Command, words: &[OsString]) -> Self {
        let (mut verbs, rest) = split_verbs(root, &join_optional_values(words));
        verbs.remove(0);
        let command = verbs.iter().fold(root, |outer, verb| outer.find_subcommand(verb).unwrap_or(outer));
        let mut scan =
            Self { root, command, verbs, rest: Vec::new(), positionals: Vec::new(), flags: Vec::new() };
        let mut words = rest.iter().map(|word| word.to_string_lossy().into_owned()).enumerate();
        while let Some((index, word)) = words.next() {
            if word == "--" {
                scan.positionals.extend(index + 1..rest.len());
                break;
            }
            let mut next = || words.next().map(|(_, value)| value).unwrap_or_default();
            match (word.strip_prefix("--"), word.strip_prefix('-')) {
                (Some(long), _) => scan.add_long(long, &mut next),
                (_, Some(shorts)) if !shorts.is_empty() => scan.add_shorts(shorts, &mut next),
                _ => scan.positionals.push(index),
            }
        }
        Self { rest, ..scan }
    }

    /// Scans a command's path, such as `create job`.
    pub(crate) fn path<'w>(root: &'a Command, verbs: impl Iterator<Item = &'w str>) -> Self {
        Self::new(root, &[""].into_iter().chain(verbs).map(OsString::from).collect::<Vec<_>>())
    }

    /// The last value of a flag, by its long name.
    pub(crate) fn value(&self, long: &str) -> Option<&str> {
        self.flags.iter().rfind(|(name, _)| name == long).map(|(_, value)| value.as_str())
    }

    /// Finds a flag of the command, or a global one, by its long name or an alias of that.
    pub(crate) fn flag(&self, long: &str) -> Option<&'a Arg> {
        self.declared().find(|flag| {
            flag.get_long() == Some(long) || flag.get_all_aliases().is_some_and(|all| all.contains(&long))
        })
    }

    /// The index in `rest` of the word that stands where a built-in command is expected.
    pub(crate) fn unknown_command(&self) -> Option<usize> {
        self.positionals.first().copied().filter(|index| self.verbs.is_empty() && self.rest[*index] != "help")
    }

    fn declared(&self) -> impl Iterator<Item = &'a Arg> + use<'a> {
        self.command.get_arguments().chain(self.root.get_arguments())
    }

    fn add_long(&mut self, word: &str, next: &mut dyn FnMut() -> String) {
        let (name, value) = match word.split_once('=') {
            Some((name, value)) => (name, value.to_owned()),
            None if self.flag(word).is_some_and(has_value) => (word, next()),
            None => (word, "true".to_owned()),
        };
        self.flags.push((self.flag(name).and_then(Arg::get_long).unwrap_or(name).to_owned(), value));
    }

    /// Adds a group such as `itc` or `ojson`.
    fn add_shorts(&mut self, group: &str, next: &mut dyn FnMut() -> String) {
        let mut characters = group.chars();
        while let Some(short) = characters.next() {
            let Some(flag) = self.declared().find(|flag| flag.get_short() == Some(short)) else { return };
            let (name, rest) = (flag.get_long().unwrap_or_default().to_owned(), characters.as_str());
            if has_value(flag) || rest.starts_with('=') {
                let value =
                    if rest.is_empty() { next() } else { rest.strip_prefix('=').unwrap_or(rest).to_owned() };
                self.flags.push((name, value));
                return;
            }
            self.flags.push((name, "true".to_owned()));
        }
    }
}
