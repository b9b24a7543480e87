//! Finds source that lets a name become shell syntax or control a terminal: a suggested command that `command!` has not
//! built, and output that bypasses the print macros of `process::terminal`.

/// The directories whose output is escaped. wlctl's standard output is mostly for programs.
const ESCAPING: [&str; 2] = ["wladm/", "lab/src/"];
const WLCTL: &str = "cli/src/";
/// What precedes a command that has no backticks.
const LEADS: [&str; 7] = [": ", "  ", "\\n", "| ", "&& ", "sudo ", "-- "];
/// The calls that take the rest of a command.
const COMPLETING: [&str; 2] = [".suggest(&format!(", ".command(&format!("];
const BYPASSES: [&str; 4] = ["std::print", "std::eprint", "stdout()", "stderr()"];
/// Starts the comment that gives the reason for the bypass on the next line.
const REASON: &str = "// Unescaped: ";

/// Checks one source file. `reference` is wladm's reference page, whose subcommands tell a command from a sentence.
pub(crate) fn violations(path: &str, text: &str, reference: &str) -> Vec<String> {
    let is_escaping = ESCAPING.iter().any(|directory| path.starts_with(directory));
    let is_test = path.ends_with("tests.rs") || path.contains("/tests/");
    if is_test || !is_escaping && !path.starts_with(WLCTL) {
        return Vec::new();
    }

    let code = text.split("#[cfg(test)]\nmod tests {").next().unwrap_or_default();
    let mut found = Vec::new();
    for (start, literal) in string_literals(code) {
        let before = code[..start].trim_end();
        let is_command =
            COMPLETING.iter().any(|call| before.ends_with(call)) || has_variable_command(&literal, reference);
        if is_command && !before.ends_with("command!(") {
            let line = code[..=start].lines().count();
            found.push(format!("{path}:{line}: build a command that has a variable part with `command!`"));
        }
    }

    if is_escaping {
        let advice = format!("use the print macros, or say why not in a `{REASON}...` comment above");
        found.extend(unexplained_bypasses(code).map(|line| format!("{path}:{line}: {advice}")));
    }
    found
}

/// Whether a format string has a variable in any command within backticks, or in one of ours without them.
fn has_variable_command(literal: &str, reference: &str) -> bool {
    let parts = Vec::from_iter(literal.split('`'));

    parts.iter().enumerate().any(|(index, part)| {
        let is_in_backticks = index % 2 == 1 && index + 1 < parts.len();
        if is_in_backticks {
            // A first word that ends in a colon is a key of YAML.
            return has_variable(part)
                && part.split_once(' ').is_some_and(|(first, _)| !first.ends_with(':'));
        }

        ["wladm ", "wlctl ", "kubectl "].iter().flat_map(|tool| part.match_indices(tool)).any(
            |(start, tool)| {
                let arguments = &part[start + tool.len()..];
                let end = [". ", "\\n", "\n"].iter().filter_map(|end| arguments.find(end)).min();
                let arguments = &arguments[..end.unwrap_or(arguments.len())];

                let is_first = index == 0 && start == 0;
                let verb = arguments.split(' ').next().unwrap_or_default();
                let is_sentence = tool == "wladm "
                    && !(is_first && has_variable(verb))
                    && !reference.contains(&format!("## wladm {verb}\n"));
                let has_lead = is_first || LEADS.iter().any(|lead| part[..start].ends_with(lead));
                has_lead && !is_sentence && has_variable(arguments)
            },
        )
    })
}

/// Whether a format string has a placeholder other than a constant's.
fn has_variable(text: &str) -> bool {
    text.replace("{{", "").split('{').skip(1).filter_map(|rest| rest.split_once('}')).any(
        |(placeholder, _)| {
            let name = placeholder.split(':').next().unwrap_or_default();
            name.chars().all(|character| matches!(character, 'a'..='z' | '0'..='9' | '_'))
        },
    )
}

/// The numbers of the lines that write to a standard stream, and give no reason.
fn unexplained_bypasses(code: &str) -> impl Iterator<Item = usize> {
    let previous = [""].into_iter().chain(code.lines());

    code.lines().zip(previous).zip(1..).filter_map(|((line, previous), number)| {
        let line = line.replace("().is_terminal()", "");
        let is_bypass =
            !line.trim_start().starts_with("//") && BYPASSES.iter().any(|call| line.contains(call));
        (is_bypass && !previous.trim_start().starts_with(REASON)).then_some(number)
    })
}

/// Each string literal outside comments: the offset of its quote, and its source text with continued lines joined.
fn string_literals(code: &str) -> Vec<(usize, String)> {
    let mut literals = Vec::new();
    let mut offset = 0;

    while let Some(next) = code[offset..].find(['"', '\'', '/']) {
        let start = offset + next;
        let (before, rest) = code.split_at(start);
        let length = if rest.starts_with("//") {
            rest.find('\n').unwrap_or(rest.len())
        } else if let Some(content) = rest.strip_prefix('"') {
            let content = &content[..literal_length(before, content)];
            let lines = content.split("\\\n").enumerate();
            let lines = lines.map(|(index, line)| if index == 0 { line } else { line.trim_start() });
            literals.push((start, lines.collect()));
            content.len() + 2
        } else {
            ["'\"'", "'\\\"'"].into_iter().find(|quote| rest.starts_with(quote)).map_or(1, str::len)
        };
        offset = code.len().min(start + length);
    }
    literals
}

/// The length of a literal's text, given the source on both sides of its opening quote.
fn literal_length(before: &str, rest: &str) -> usize {
    let prefix = before.trim_end_matches('#');
    if prefix.ends_with('r') {
        return rest.find(&format!("\"{}", &before[prefix.len()..])).unwrap_or(rest.len());
    }

    let mut is_escaped = false;
    let end = rest.find(|character| {
        let is_end = character == '"' && !is_escaped;
        is_escaped = character == '\\' && !is_escaped;
        is_end
    });
    end.unwrap_or(rest.len())
}

#[cfg(test)]
mod tests {
    fn violations(path: &str, source: &str) -> Vec<String> {
        super::violations(path, source, "## wladm node\n")
    }

    #[test]
    fn a_variable_in_a_command_needs_the_builder() {
        for (source, is_violation) in [
            (r#"bail!("run `wladm node remove {name}` there")"#, true),
            (r#"format!("run `chmod 600 {}`", path)"#, true),
            (r#"format!("kubectl -n {namespace} get pods")"#, true),
            (r#"format!("wladm {verb}")"#, true),
            (r#"println!("Run:\n  wladm node remove {}", name)"#, true),
            ("println!(\"To use it: \\\n    wlctl uncordon \\\n    {name:?}\")", true),
            (r#"lab.suggest(&format!("node start {name}"))"#, true),
            (r##"('"', r"\", r#"""#, "\"", "https://a", format!("wlctl get {name}"))"##, true),
            ("command!(\n    \"wlctl get {}\", name)", false),
            (r#"format!("run `{remove}` or `wladm node` on {name}")"#, false),
            (r#"format!("run: wlctl -n {NAMESPACE} get pods. Then start {name}")"#, false),
            (r#"format!("wladm cannot move {name}: set `podMTU: {size}`")"#, false),
            (r#"// format!("wlctl get {name}")"#, false),
            ("#[cfg(test)]\nmod tests {\n    format!(\"wlctl get {name}\")\n}", false),
        ] {
            for path in ["wladm/host/src/a.rs", "lab/src/a.rs", "cli/src/a.rs"] {
                assert_eq!(violations(path, source).len(), usize::from(is_violation), "{source}");
            }
        }
    }

    #[test]
    fn a_bypass_of_the_print_macros_needs_a_reason() {
        let source = "std::println!();\n// Unescaped: it is JSON.\nstd::print!();\nstdout().is_terminal();\nwrite!(stderr());";

        let found = violations("lab/src/a.rs", source);
        assert_eq!(Vec::from_iter(found.iter().filter_map(|line| line.split(':').nth(1))), ["1", "5"]);
        assert!(violations("cli/src/a.rs", source).is_empty());
    }
}
