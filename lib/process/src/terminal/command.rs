//! Builds the commands that wladm and wlctl suggest, so that no name becomes shell syntax or an option.

use std::fmt::Display;

/// A command for a shell: `command!("wlctl -n {} get pdb {}", namespace, name)`.
///
/// Each `{}` takes one argument, which stays within its word and is never read as an option. A word that follows an
/// option counts as its value, so put an option without a value after the operands.
#[macro_export]
macro_rules! command {
    ($template:literal $(, $argument:expr)* $(,)?) => {{
        // This counts the arguments. Through `concat!`, the template cannot capture a variable past the quoting.
        let _ = || format!(concat!($template) $(, { let _ = &$argument; "" })*);
        $crate::terminal::render($template, &[$(&$argument),*])
    }};
}

/// The function behind [`command!`](crate::command).
#[doc(hidden)]
pub fn render(template: &str, arguments: &[&dyn Display]) -> String {
    let mut arguments = arguments.iter();
    let mut words: Vec<Word> = Vec::new();
    let mut awaits_value = false;

    for pattern in template.split(' ') {
        let mut text = String::new();
        for (index, literal) in pattern.split("{}").enumerate() {
            if index > 0 {
                text += &arguments.next().expect("the macro has counted the arguments").to_string();
            }
            text += literal;
        }

        let kind = match pattern.starts_with('-') {
            true => Kind::Option,
            false if awaits_value => Kind::Value,
            false if pattern.contains("{}") => Kind::Operand,
            false => Kind::Literal,
        };
        awaits_value = kind == Kind::Option && !pattern.contains('=');
        match words.last_mut() {
            Some(option) if kind == Kind::Value && text.starts_with('-') => {
                option.text += &format!("={text}")
            }
            _ => words.push(Word { text, kind }),
        }
    }

    let words = separate_operands(words);
    Vec::from_iter(words.iter().map(|part| word(&part.text))).join(" ")
}

/// Quotes one word for a shell. The result is one line of printable characters, without backticks.
pub fn word(text: &str) -> String {
    let is_plain = |character: char| character.is_ascii_alphanumeric() || "-_./=:,@".contains(character);
    if !text.is_empty() && text.chars().all(is_plain) {
        return text.to_owned();
    }

    // A backtick would seem to end the command in a message, and fish reads a backslash within single quotes.
    let is_unsafe = |character: char| super::is_control(character) || "`\\".contains(character);
    if !text.contains(is_unsafe) {
        return format!("'{}'", text.replace('\'', r"'\''"));
    }

    let mut quoted = "$'".to_owned();
    for character in text.chars() {
        if is_plain(character) {
            quoted.push(character);
        } else {
            quoted.extend(character.to_string().bytes().map(|byte| format!("\\{byte:03o}")));
        }
    }
    quoted + "'"
}

struct Word {
    text: String,
    kind: Kind,
}

#[derive(Clone, Copy, PartialEq)]
enum Kind {
    /// The binary, a subcommand, or an operand that the template spells out.
    Literal,
    Option,
    /// The value of the option before it.
    Value,
    Operand,
}

/// Moves the operands behind `--` if one of them looks like an option.
fn separate_operands(mut words: Vec<Word>) -> Vec<Word> {
    let Some(first) = words.iter().position(|word| word.kind == Kind::Operand && word.text.starts_with('-'))
    else {
        return words;
    };

    let (options, operands): (Vec<_>, Vec<_>) =
        words.drain(first..).partition(|word| matches!(word.kind, Kind::Option | Kind::Value));
    words.extend(options);
    words.push(Word { text: "--".to_owned(), kind: Kind::Option });
    words.extend(operands);
    words
}

#[cfg(test)]
mod tests {
    use clap::Parser;
    use rand::rngs::StdRng;
    use rand::{Rng, SeedableRng};

    const PIECES: [&str; 30] = [
        "a",
        "-",
        "--",
        "--force",
        "-n",
        " ",
        "'",
        "\"",
        "\\",
        "`",
        "$(exit 9)",
        "$x",
        ";",
        "|",
        "&",
        ">",
        "*",
        "~",
        "#",
        "!",
        "{}",
        "{a,b}",
        "=",
        "\n",
        "\t",
        "\r",
        "\x1b[2J",
        "\u{9b}",
        "\u{202e}",
        "é",
    ];

    #[derive(Debug, Parser, PartialEq)]
    struct Arguments {
        #[arg(short)]
        namespace: String,
        #[arg(long)]
        node: String,
        #[arg(long)]
        force: bool,
        operands: Vec<String>,
    }

    #[test]
    fn plain_names_leave_the_template_as_it_is() {
        assert_eq!(
            command!("wlctl -n {} why pod/{} --all", "shop", "db-0"),
            "wlctl -n shop why pod/db-0 --all"
        );
    }

    #[test]
    fn a_shell_and_a_parser_get_hostile_names_back() {
        let mut random = StdRng::seed_from_u64(1);
        let mut name = || {
            let length = random.random_range(0..4);
            String::from_iter((0..length).map(|_| PIECES[random.random_range(0..PIECES.len())]))
        };
        let cases = Vec::from_iter((0..500).map(|_| [name(), name(), name(), name()]));

        let mut script = "wlctl() { printf '%s\\0' wlctl \"$@\"; printf '\\1'; }\n".to_owned();
        for [namespace, first, second, node] in &cases {
            let line = command!("wlctl -n {} get {} pod/{} --node {} last", namespace, first, second, node);
            assert!(
                !line.contains(|character| crate::terminal::is_control(character) || character == '`'),
                "{line:?}"
            );
            script += &format!("{line}\n");
        }
        let directory = tempfile::tempdir().unwrap();
        std::fs::write(directory.path().join("script"), script).unwrap();
        let output =
            std::process::Command::new("bash").arg("script").current_dir(&directory).output().unwrap();

        let calls = String::from_utf8(output.stdout).unwrap();
        assert_eq!(calls.matches('\x01').count(), cases.len(), "{}", String::from_utf8_lossy(&output.stderr));
        for (call, [namespace, first, second, node]) in calls.split('\x01').zip(cases) {
            let operands = vec!["get".to_owned(), first, format!("pod/{second}"), "last".to_owned()];
            let parsed = Arguments::try_parse_from(call.split_terminator('\0')).unwrap();
            assert_eq!(parsed, Arguments { namespace, node, force: false, operands }, "{call:?}");
        }
    }
}
