//! The format of `commands/*.txt`.
//!
//! | line | meaning |
//! |---|---|
//! | `get pods` | Changes nothing: both tools ask the same server. Output and exit code are compared. |
//! | `write: label ...` | Each tool has its own server. The objects that changed are compared too. |
//! | `loose: ...`, `loose write: ...` | As without `loose`, but standard error may be worded differently. |
//! | `setup: apply ...` | kubectl on both servers; must succeed. |
//! | `export: NAME=VALUE` | An environment variable for the rest of the file. |
//! | `file: NAME` | The indented lines below are written to the working directories. |
//!
//! A command is what follows the tool's name in `sh`, where `ctl` calls the tool again and `$URL` serves the
//! working directory. Each file has a namespace of its own name.

use anyhow::{Context, Result};

/// One instruction of a file.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Step<'a> {
    File(&'a str, String),
    Export(&'a str, &'a str),
    Setup(&'a str),
    Compare { command: &'a str, writes: bool, is_loose: bool },
}

/// The steps with their line numbers.
pub(crate) fn parse(text: &str) -> Result<Vec<(usize, Step<'_>)>> {
    let mut steps = Vec::new();
    let mut lines = (1..).zip(text.lines()).peekable();
    while let Some((number, line)) = lines.next() {
        let compare = |command, writes, is_loose| Step::Compare { command, writes, is_loose };
        let step = match line.split_once(": ") {
            _ if line.is_empty() || line.starts_with('#') => continue,
            Some(("file", name)) => {
                let mut content = String::new();
                while let Some((_, line)) =
                    lines.next_if(|(_, line)| line.is_empty() || line.starts_with("  "))
                {
                    content += line.get(2..).unwrap_or_default();
                    content.push('\n');
                }
                Step::File(name, content.trim_end_matches('\n').to_owned() + "\n")
            }
            Some(("export", pair)) => {
                let (name, value) = pair.split_once('=').with_context(|| format!("line {number}: no ="))?;
                Step::Export(name, value)
            }
            Some(("setup", command)) => Step::Setup(command),
            Some(("write", command)) => compare(command, true, false),
            Some(("loose", command)) => compare(command, false, true),
            Some(("loose write", command)) => compare(command, true, true),
            _ => compare(line, false, false),
        };
        steps.push((number, step));
    }
    Ok(steps)
}
