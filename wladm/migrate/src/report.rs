//! The plan's text, in Markdown, and its other files.

use process::terminal::escape_line;
use serde_json::Value;

use super::Old;

const INTRODUCTION: &str = "\
# Migration plan

Follow \"Coming from k3s or kubeadm\" in Windlass's manual. It says when to use each part of this plan.
Commands without `--kubeconfig` are for the new cluster.
";

#[derive(Default)]
pub(crate) struct Report {
    text: String,
    /// By name.
    pub files: Vec<(&'static str, String)>,
}

impl Report {
    /// Adds a list, unless it is empty.
    pub(crate) fn section(&mut self, title: &str, text: &str, items: impl IntoIterator<Item = String>) {
        let lines = String::from_iter(items.into_iter().map(|item| format!("- {}\n", escape_line(&item))));
        self.add(title, text, &lines);
    }

    /// Adds a block of shell commands, unless there are none.
    pub(crate) fn commands(&mut self, title: &str, text: &str, commands: impl IntoIterator<Item = String>) {
        let lines = lines(commands);
        if !lines.is_empty() {
            self.add(title, text, &format!("```sh\n{lines}```\n"));
        }
    }

    /// Adds a script, whose `steps` call the functions of its `parts`. It goes on after a failure, and fails at its end.
    pub(crate) fn script(&mut self, name: &'static str, parts: &[&str], old: &Old, steps: Vec<String>) {
        let script = format!(
            "#!/bin/bash\n{}\nold() {{ {} \"$@\"; }}\nexport_old() {{ {} \"$@\"; }}\n\n{}\n{}finish\n",
            include_str!("scripts/common.sh"),
            old.kubectl,
            old.export,
            parts.join("\n"),
            lines(steps),
        );
        self.files.push((name, script));
    }

    pub(crate) fn render(&self) -> String {
        format!("{INTRODUCTION}{}", self.text)
    }

    fn add(&mut self, title: &str, text: &str, body: &str) {
        if !body.is_empty() {
            self.text += &format!("\n## {title}\n\n{text}\n\n{body}");
        }
    }
}

/// A manifest as kubectl prints it, with quotes around words such as `yes`.
pub(crate) fn documents(objects: &[Value]) -> String {
    objects.iter().map(|object| format!("---\n{}", api::yaml::print(object))).collect()
}

/// The items with commas between them.
pub(crate) fn list(items: impl IntoIterator<Item: ToString>) -> String {
    Vec::from_iter(items.into_iter().map(|item| item.to_string())).join(", ")
}

fn lines(commands: impl IntoIterator<Item = String>) -> String {
    commands.into_iter().map(|command| format!("{}\n", escape_line(&command))).collect()
}
