//! Builds the commands that wladm and wlctl suggest, so that no name becomes shell syntax or an option.

use std::fmt::Display;

/// The words of a template that end a command.
const OPERATORS: [&str; 3] = ["|", "&&", "||"];

/// A command for a shell: `command!("wlctl -n {} get pdb {}", namespace, name)`.
///
/// Each `{}` takes one argument, which stays within its word and is never read as an option. A word that follows an
/// option counts as its value, so put an option without a value after the operands.
///
/// The template may join commands with `|`, `&&` and `||`. An argument is any `Display`, a list of
/// [`words`](crate::terminal::words), or a part that was [`built`](crate::terminal::built) earlier.
#[macro_export]
macro_rules! command {
    ($template:literal $(, $argument:expr)* $(,)?) => {{
        // This counts the arguments. Through `concat!`, the template cannot capture a variable past the quoting.
        let _ = || format!(concat!($template) $(, { let _ = stringify!($argument); "" })*);
        $crate::terminal::render($template, vec![$($crate::terminal::Argument::from(&$argument)),*])
    }};
}

/// An argument of [`command!`](crate::command).
#[derive(Clone, Debug)]
pub struct Argument(Content);

/// An argument that is a list, with one word for each item. Its `{}` must be a whole word of the template.
pub fn words(items: impl IntoIterator<Item: Display>) -> Argument {
    Argument(Content::Words(items.into_iter().map(|item| item.to_string()).collect()))
}

/// An argument that [`command!`](crate::command) has made, and that is not quoted again. Its `{}` must be a whole word
/// of the template.
pub fn built(part: &str) -> Argument {
    Argument(Content::Built(part.to_owned()))
}

/// The function behind [`command!`](crate::command).
#[doc(hidden)]
pub fn render(template: &str, arguments: Vec<Argument>) -> String {
    let mut arguments = arguments.into_iter().map(|argument| argument.0);
    let patterns = Vec::from_iter(template.split(' '));
    let mut line = Vec::new();

    for command in patterns.split_inclusive(|pattern| OPERATORS.contains(pattern)) {
        for Word { text, kind } in separate_operands(expand(command, &mut arguments)) {
            line.push(if kind == Kind::Verbatim { text } else { word(&text) });
        }
    }

    line.retain(|text| !text.is_empty());
    line.join(" ")
}

/// Quotes one word for a shell. The result is one line of printable characters, without backticks.
pub fn word(text: &str) -> String {
    let is_plain = |character: char| character.is_ascii_alphanumeric() || "-_./=:,@+".contains(character);
    if !text.is_empty() && text.chars().all(is_plain) {
        return text.to_owned();
    }

    // A backtick would seem to end the command in a message. Within single quotes, fish reads `\\` and `\'` as escapes.
    let is_unsafe = |character: char| super::is_control(character) || character == '`';
    let has_fish_escape = text.contains(r"\\") || text.contains(r"\'") || text.ends_with('\\');
    if !text.contains(is_unsafe) && !has_fish_escape {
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

impl<T: Display + ?Sized> From<&T> for Argument {
    fn from(text: &T) -> Self {
        Self(Content::Text(text.to_string()))
    }
}

impl From<&Self> for Argument {
    fn from(argument: &Self) -> Self {
        argument.clone()
    }
}

#[derive(Clone, Debug)]
enum Content {
    Text(String),
    Words(Vec<String>),
    Built(String),
}

struct Word {
    text: String,
    kind: Kind,
}

#[derive(Clone, Copy, PartialEq)]
enum Kind {
    /// The binary, a subcommand, or an operand that the template spells out.
    Literal,
    /// An operator, or a part that is quoted already.
    Verbatim,
    Option,
    /// The value of the option before it.
    Value,
    Operand,
}

/// The words of one command, from the words of its template.
fn expand(patterns: &[&str], arguments: &mut impl Iterator<Item = Content>) -> Vec<Word> {
    let mut words: Vec<Word> = Vec::new();
    let mut awaits_value = false;
    let mut has_separator = false;

    for &pattern in patterns {
        let texts = match fill(pattern, arguments) {
            Content::Text(text) => vec![text],
            Content::Words(texts) => texts,
            Content::Built(text) => {
                words.push(Word { text, kind: Kind::Verbatim });
                awaits_value = false;
                continue;
            }
        };

        let is_variable = pattern.contains("{}");
        for text in texts {
            let kind = match pattern {
                _ if OPERATORS.contains(&pattern) => Kind::Verbatim,
                _ if has_separator || pattern == "--" => Kind::Literal,
                _ if pattern.starts_with('-') && pattern != "-" => Kind::Option,
                _ if awaits_value => Kind::Value,
                _ if is_variable => Kind::Operand,
                _ => Kind::Literal,
            };
            awaits_value = kind == Kind::Option && !pattern.contains('=');
            has_separator |= pattern == "--";

            match words.last_mut() {
                Some(option) if kind == Kind::Value && is_variable && text.starts_with('-') => {
                    option.text += &format!("={text}")
                }
                _ => words.push(Word { text, kind }),
            }
        }
    }
    words
}

/// Replaces each `{}` in one word of a template.
fn fill(pattern: &str, arguments: &mut impl Iterator<Item = Content>) -> Content {
    let mut next = || arguments.next().expect("the macro has counted the arguments");
    if pattern == "{}" {
        return next();
    }

    let mut text = String::new();
    for (index, literal) in pattern.split("{}").enumerate() {
        if index > 0 {
            let Content::Text(argument) = next() else { panic!("`{pattern}` takes only text") };
            text += &argument;
        }
        text += literal;
    }
    Content::Text(text)
}

/// Moves the operands behind `--` if one of them looks like an option.
fn separate_operands(mut words: Vec<Word>) -> Vec<Word> {
    let Some(first) = words.iter().position(|word| word.kind == Kind::Operand && word.text.starts_with('-'))
    else {
        return words;
    };

    let (options, mut operands): (Vec<_>, Vec<_>) = words.drain(first..).partition(|word| match word.kind {
        Kind::Option | Kind::Value => true,
        Kind::Verbatim => word.text.starts_with('-'),
        Kind::Literal | Kind::Operand => false,
    });
    // The template's own separator would become an operand.
    operands.retain(|word| word.kind != Kind::Literal || word.text != "--");

    words.extend(options);
    words.push(Word { text: "--".to_owned(), kind: Kind::Option });
    words.extend(operands);
    words
}

#[cfg(test)]
mod tests {
    use clap::Parser;
    use rand::rngs::StdRng;
    use rand::{RngExt, SeedableRng};

    use super::{built, words};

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
    fn each_command_of_a_line_has_its_own_options() {
        let kubectl = command!("kubectl --context {}", "a b");

        for (line, expected) in [
            (
                command!("{} get {} -o yaml | kubectl create -f -", built(&kubectl), words(["a", "-b", "|"])),
                "kubectl --context 'a b' get a -o yaml -- -b '|' | kubectl create -f -",
            ),
            (command!("rm {} && mv {} {}", "-r", "a", "&&"), "rm -- -r && mv a '&&'"),
            (command!("rm {} {}", "-a", built("--force")), "rm --force -- -a"),
            (command!("exec {} -- tar -C {}", "pod", "-x"), "exec pod -- tar -C -x"),
            (command!("exec {} -i -- tar -x", "-pod"), "exec -i -- -pod tar -x"),
            (command!("{} start {}", built(""), r"my\x2ddisk.mount"), r"start 'my\x2ddisk.mount'"),
        ] {
            assert_eq!(line, expected);
        }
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
