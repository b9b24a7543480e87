//! Adds the examples in `examples.txt` to `--help`.
//!
//! Each paragraph there starts with a subcommand's path, such as `[create job]`, followed by pairs of a comment and a
//! command line. A group of subcommands without a paragraph shows the first example of its first few members.

use clap::Command;

const EXAMPLES: &str = include_str!("examples.txt");
const MAX_INHERITED: usize = 3;

/// Lets clap's derive add the examples: `#[command(with_examples = "")]`.
pub(crate) trait WithExamples {
    /// Adds the examples to the command at `path`, which is empty for wlctl itself, and to its subcommands.
    fn with_examples(self, path: &str) -> Self;
}

impl WithExamples for Command {
    fn with_examples(self, path: &str) -> Self {
        let command = self.mut_subcommands(|subcommand| {
            let path = format!("{path} {}", subcommand.get_name());
            subcommand.with_examples(path.trim_start())
        });
        let lines: String = examples(path).iter().map(|line| format!("\n  {line}")).collect();
        let notes = command.get_after_help().map(|notes| format!("\n\n{notes}")).unwrap_or_default();
        command.after_help(format!("Examples:{lines}{notes}"))
    }
}

fn examples(path: &str) -> Vec<&'static str> {
    let below =
        || EXAMPLES.split("\n\n").filter_map(|paragraph| paragraph.strip_prefix('[')?.strip_prefix(path));
    if let Some(own) = below().find_map(|rest| rest.strip_prefix("]\n")) {
        return own.lines().collect();
    }
    let members = below().filter(|rest| rest.starts_with(' '));
    members.take(MAX_INHERITED).flat_map(|rest| rest.lines().skip(1).take(2)).collect()
}

#[cfg(test)]
mod tests {
    use std::ffi::OsString;

    use clap::CommandFactory;

    use super::*;
    use crate::Arguments;

    /// Every visible command with its path.
    fn commands(command: &Command, path: &str) -> Vec<(String, Command)> {
        let visible = command.get_subcommands().filter(|subcommand| !subcommand.is_hide_set());
        let below =
            visible.flat_map(|subcommand| commands(subcommand, &format!("{path} {}", subcommand.get_name())));
        below.chain([(path.to_owned(), command.clone())]).collect()
    }

    /// The arguments of the wlctl command in a shell line, which ends at a pipe or redirection.
    fn split(line: &str) -> Vec<OsString> {
        let (mut words, mut quote) = (vec![String::new()], None);
        for character in line.trim_start_matches("source <(").chars() {
            match (character, quote) {
                ('\'' | '"', None) => quote = Some(character),
                _ if quote == Some(character) => quote = None,
                ('|' | '<' | '>' | ')', None) => break,
                (' ', None) => words.push(String::new()),
                _ => words.last_mut().unwrap().push(character),
            }
        }
        assert_eq!(quote, None, "{line}");
        words.into_iter().filter(|word| !word.is_empty()).map(OsString::from).collect()
    }

    #[test]
    fn every_command_shows_examples_of_itself_that_parse() {
        let root = Arguments::command();
        for (path, mut command) in commands(&root, "wlctl") {
            let help = command.render_long_help().to_string();
            let (_, section) =
                help.split_once("\nExamples:\n").unwrap_or_else(|| panic!("{path} has no examples"));
            let lines: Vec<_> = section.lines().map(str::trim).take_while(|line| !line.is_empty()).collect();
            assert!(!lines.is_empty(), "{path} has no examples");
            for pair in lines.chunks(2) {
                let [comment, line] = pair else { panic!("{path}: {pair:?} is not a comment and a command") };
                assert!(comment.starts_with("# "), "{path}: {comment}");
                let words = split(line);
                assert!(words.starts_with(&split(&path)), "{line} is not an example of {path}");
                if let Err(error) = crate::flags::try_parse::<Arguments>(&root, &words) {
                    panic!("{line}: {error}");
                }
            }
        }
    }

    #[test]
    fn every_paragraph_belongs_to_a_command() {
        let commands = commands(&Arguments::command(), "");
        for heading in EXAMPLES.split("\n\n").filter_map(|paragraph| paragraph.lines().next()) {
            assert!(commands.iter().any(|(path, _)| format!("[{}]", path.trim()) == heading), "{heading}");
        }
    }

    #[test]
    fn every_visible_argument_has_help() {
        for (path, command) in commands(&Arguments::command(), "wlctl") {
            for argument in command.get_arguments().filter(|argument| !argument.is_hide_set()) {
                assert!(argument.get_help().is_some(), "{path}: {}", argument.get_id());
            }
        }
    }
}
