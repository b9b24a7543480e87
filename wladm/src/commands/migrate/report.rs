//! The plan's text, in Markdown.

use process::terminal::escape_line;

const INTRODUCTION: &str = "\
# Migration plan

Follow \"Coming from k3s or kubeadm\" in Windlass's manual. It says when to use each part of this plan.
Commands without `--kubeconfig` are for the new cluster.
";

#[derive(Default)]
pub(super) struct Report {
    text: String,
    /// By file name.
    pub scripts: Vec<(&'static str, String)>,
}

impl Report {
    /// Adds a list, unless it is empty.
    pub(super) fn section(&mut self, title: &str, text: &str, items: impl IntoIterator<Item = String>) {
        let lines = String::from_iter(items.into_iter().map(|item| format!("- {}\n", escape_line(&item))));
        self.add(title, text, &lines);
    }

    /// Adds a block of shell commands, unless there are none.
    pub(super) fn commands(&mut self, title: &str, text: &str, commands: impl IntoIterator<Item = String>) {
        let lines =
            String::from_iter(commands.into_iter().map(|command| format!("{}\n", escape_line(&command))));
        if !lines.is_empty() {
            self.add(title, text, &format!("```sh\n{lines}```\n"));
        }
    }

    /// Adds a block of shell commands, which are also a script. That goes on after a failure, and fails at its end.
    pub(super) fn script(&mut self, name: &'static str, title: &str, text: &str, commands: Vec<String>) {
        let lines = String::from_iter(commands.iter().map(|command| format!("{}\n", escape_line(command))));
        let script =
            format!("#!/bin/bash\nset -o pipefail\nfailed=0\ntrap 'failed=1' ERR\n\n{lines}\nexit $failed\n");

        self.scripts.push((name, script));
        self.commands(title, &format!("{text} `{name}` has these commands."), commands);
    }

    pub(super) fn render(&self) -> String {
        format!("{INTRODUCTION}{}", self.text)
    }

    fn add(&mut self, title: &str, text: &str, body: &str) {
        if !body.is_empty() {
            self.text += &format!("\n## {title}\n\n{text}\n\n{body}");
        }
    }
}
