//! Parses the command line with the conventions of kubectl's cobra and pflag.

mod scan;
mod usage;

use std::ffi::OsString;
use std::path::PathBuf;

use clap::builder::BoolishValueParser;
use clap::{Arg, ArgAction, ArgMatches, Command, FromArgMatches, Id};

pub(crate) use self::scan::Scan;

/// Flags whose value is optional, with the values that may also follow as a word of their own.
const OPTIONAL_VALUES: [(&str, &[&str]); 3] = [
    ("--dry-run", &["none", "client", "server"]),
    ("--validate", &["true", "strict", "warn", "ignore", "false"]),
    ("--cascade", &["background", "orphan", "foreground"]),
];

/// The name that the binary was called by, which is `kubectl` behind a link of that name.
pub(crate) fn binary_name() -> String {
    let path = PathBuf::from(std::env::args_os().next().unwrap_or_default());
    path.file_name().and_then(|name| name.to_str()).unwrap_or("wlctl").to_owned()
}

/// The exit code after a usage error of a command. For `diff`, 1 means that there are differences.
pub(crate) fn usage_exit_code(verbs: &[String]) -> u8 {
    if verbs == ["diff"] { 2 } else { 1 }
}

/// Parses a command line, or exits with help or a usage error.
pub(crate) fn parse<T: FromArgMatches>(root: &Command, words: &[OsString]) -> T {
    parse_or_help(root, words).unwrap_or_else(|error| {
        if !error.use_stderr() {
            error.exit();
        }
        let (mut verbs, _) = split_verbs(root, words);
        verbs[0] = binary_name();
        match usage::message(&error, &verbs.join(" ")) {
            Some(message) => eprintln!("error: {message}"),
            None => drop(error.print()),
        }
        std::process::exit(usage_exit_code(&verbs[1..]).into())
    })
}

/// The help or version text, if that is all that the command line asks for.
pub(crate) fn requested_help<T: FromArgMatches>(root: &Command, words: &[OsString]) -> Option<clap::Error> {
    parse_or_help::<T>(root, words).err().filter(|error| !error.use_stderr())
}

/// An empty command line asks for help.
fn parse_or_help<T: FromArgMatches>(root: &Command, words: &[OsString]) -> Result<T, clap::Error> {
    let help = [root.get_name(), "-h"].map(OsString::from);
    try_parse(root, if words.len() < 2 { &help } else { words })
}

/// Parses as kubectl does: every boolean flag takes `=true` or `=false`, a flag may come before its subcommand, and the
/// last value of a repeated flag wins.
pub(crate) fn try_parse<T: FromArgMatches>(root: &Command, words: &[OsString]) -> Result<T, clap::Error> {
    let words = join_optional_values(words);
    let plain = || root.clone().args_override_self(true);
    // The plain form goes first, so that help does not show a value on every boolean flag.
    let matches = match plain().try_get_matches_from(&words) {
        Err(error) if error.use_stderr() => {
            let command = with_boolean_values(plain());
            let (verbs, rest) = split_verbs(&command, &words);
            command.try_get_matches_from(verbs.into_iter().map(OsString::from).chain(rest))
        }
        result => result,
    };
    let mut matches = matches?;
    for id in shadowed(root, &matches) {
        // The id is that of one of the command's own flags.
        let _ = matches.try_clear_id(id.as_str());
    }
    T::from_arg_matches_mut(&mut matches)
}

/// Returns the global flags that the subcommand redeclares, such as `--user` in `create rolebinding`. clap gives their
/// values to both.
fn shadowed(root: &Command, mut matches: &ArgMatches) -> Vec<Id> {
    let (mut command, mut ids) = (root, Vec::new());
    while let Some((name, inner)) = matches.subcommand()
        && let Some(verb) = command.find_subcommand(name)
    {
        let is_global =
            |id: &&Id| root.get_arguments().any(|flag| flag.is_global_set() && flag.get_id() == *id);
        ids.extend(verb.get_arguments().map(Arg::get_id).filter(is_global).cloned());
        (command, matches) = (verb, inner);
    }
    ids
}

/// Makes a flag take an optional `=true` or `=false`.
pub(crate) fn boolean(flag: Arg) -> Arg {
    let flag = flag.action(ArgAction::Set).num_args(0..=1).require_equals(true);
    flag.default_missing_value("true").value_parser(BoolishValueParser::new()).value_name("BOOL")
}

/// Declares a boolean flag that is on unless given as `=false`: `#[arg(long, on_by_default = ())]`.
pub(crate) trait OnByDefault {
    fn on_by_default(self, _: ()) -> Self;
}

impl OnByDefault for Arg {
    fn on_by_default(self, (): ()) -> Self {
        boolean(self).default_value("true").required(false).hide_possible_values(true)
    }
}

fn with_boolean_values(command: Command) -> Command {
    let convert = |flag: Arg| match flag.get_action() {
        ArgAction::SetTrue => boolean(flag).default_value("false"),
        _ => flag,
    };
    command.mut_args(convert).mut_subcommands(with_boolean_values)
}

/// Turns `--dry-run client` into `--dry-run=client`.
fn join_optional_values(words: &[OsString]) -> Vec<OsString> {
    let own = words.iter().position(|word| word == "--").unwrap_or(words.len());
    let is_rollout = words[..own].iter().any(|word| word == "rollout");
    let watch = is_rollout.then_some(("--watch", &["true", "false"][..]));
    let mut joined: Vec<OsString> = Vec::new();
    for word in &words[..own] {
        let takes = |flag: &OsString| {
            let mut flags = OPTIONAL_VALUES.into_iter().chain(watch);
            flags.any(|(name, values)| flag == name && values.iter().any(|value| word == value))
        };
        match joined.last_mut() {
            Some(flag) if takes(flag) => flag.extend([OsString::from("="), word.clone()]),
            _ => joined.push(word.clone()),
        }
    }
    joined.extend_from_slice(&words[own..]);
    joined
}

/// Splits the arguments into the binary's name with its subcommands, and all others.
fn split_verbs(root: &Command, words: &[OsString]) -> (Vec<String>, Vec<OsString>) {
    let (mut command, mut verbs, mut rest) = (root, vec![root.get_name().to_owned()], Vec::new());
    let (mut is_value, mut is_past_subcommands) = (false, false);
    for word in words.iter().skip(1) {
        let text = word.to_string_lossy();
        match command.find_subcommand(word).filter(|_| !is_value && !is_past_subcommands) {
            Some(inner) => {
                verbs.push(inner.get_name().to_owned());
                command = inner;
            }
            None => {
                is_past_subcommands |= text == "--" || !is_value && !text.starts_with('-');
                rest.push(word.clone());
            }
        }
        is_value = !is_value
            && !is_past_subcommands
            && (takes_value(root, &text, 0) || takes_value(command, &text, 2));
    }
    (verbs, rest)
}

/// Whether a word is a flag whose value is the next word, in a command or up to `depth` levels below it.
fn takes_value(command: &Command, word: &str, depth: u32) -> bool {
    let is_named = |flag: &&Arg| {
        flag.get_long().is_some_and(|long| word.strip_prefix("--") == Some(long))
            || flag.get_short().is_some_and(|short| word == format!("-{short}"))
    };
    command.get_arguments().filter(is_named).any(has_value)
        || depth > 0 && command.get_subcommands().any(|inner| takes_value(inner, word, depth - 1))
}

/// Whether a flag takes the next word as its value.
fn has_value(flag: &Arg) -> bool {
    flag.get_action().takes_values() && !flag.is_require_equals_set()
}

#[cfg(test)]
pub(crate) mod tests {
    use clap::{CommandFactory, Parser};

    use super::*;

    /// Splits a command line at its spaces.
    pub(crate) fn words(line: &str) -> Vec<OsString> {
        line.split(' ').map(OsString::from).collect()
    }

    /// Parses the flags of one command from words that are separated by spaces.
    pub(crate) fn parse_args<T: clap::Args>(line: &str) -> T {
        let command = T::augment_args(Command::new("test")).no_binary_name(true);
        T::from_arg_matches(&command.try_get_matches_from(line.split_whitespace()).unwrap()).unwrap()
    }

    #[derive(Debug, Parser)]
    struct Line {
        #[arg(short, long)]
        interactive: bool,
        #[arg(short, long)]
        tty: bool,
        #[arg(long, on_by_default = ())]
        watch: bool,
        words: Vec<String>,
    }

    #[test]
    fn boolean_flags_take_values() {
        for (line, expected) in [
            ("x", (false, false, true, 0)),
            ("x -it a", (true, true, true, 1)),
            ("x --tty=true a", (false, true, true, 1)),
            ("x -it --tty=false --watch=false", (true, false, false, 0)),
            ("x -i=true --watch a", (true, false, true, 1)),
            ("x rollout --watch false", (false, false, false, 1)),
            ("x -- --dry-run client", (false, false, true, 2)),
        ] {
            let parsed: Line = try_parse(&Line::command(), &words(line)).unwrap();
            assert_eq!(
                (parsed.interactive, parsed.tty, parsed.watch, parsed.words.len()),
                expected,
                "{line}"
            );
        }
        assert!(try_parse::<Line>(&Line::command(), &words("x --tty=maybe")).is_err());
    }

    #[test]
    fn the_flags_of_all_verbs_are_consistent() {
        crate::Arguments::command().debug_assert();
        with_boolean_values(crate::Arguments::command()).debug_assert();
    }
}
