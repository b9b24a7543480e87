//! Checks Markdown links, the manual's paths in other files, and that the manual's summary lists every page.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Component, Path, PathBuf};

use anyhow::Result;
use pulldown_cmark::{Event, Options, Parser, Tag, TagEnd};

const MANUAL: &str = "docs/";
const SUMMARY: &str = "docs/SUMMARY.md";

/// Returns the violations in the project's files.
pub(crate) fn check(root: &Path) -> Result<Vec<String>> {
    let mut files = BTreeMap::new();
    for path in crate::project_files::list(root)? {
        // A binary file is only a target.
        files.insert(path.clone(), String::from_utf8(fs::read(root.join(path))?).unwrap_or_default());
    }
    Ok(violations(&files))
}

fn violations(files: &BTreeMap<PathBuf, String>) -> Vec<String> {
    let markdown = files.iter().filter(|(path, _)| path.extension().is_some_and(|end| end == "md"));
    let pages: BTreeMap<_, _> = markdown.map(|(path, text)| (path, anchors(text))).collect();
    let mut unlisted: BTreeSet<_> = pages.keys().copied().filter(|path| path.starts_with(MANUAL)).collect();
    unlisted.remove(&PathBuf::from(SUMMARY));
    let mut violations = Vec::new();
    for (path, text) in files {
        let is_page = pages.contains_key(path);
        for (offset, link) in if is_page { links(text) } else { manual_paths(text) } {
            let (file, anchor) = link.split_once('#').unwrap_or((&link, ""));
            let target = if is_page { resolve(path, file) } else { file.into() };
            if path == Path::new(SUMMARY) {
                unlisted.remove(&target);
            }
            let is_file = files.contains_key(&target);
            let problem = if !is_file && !files.keys().any(|file| file.starts_with(&target)) {
                "no such file in git"
            } else if path.starts_with(MANUAL) && !(is_file && target.starts_with(MANUAL)) {
                "not a file of the rendered manual; name it in a code span"
            } else if !anchor.is_empty() && pages.get(&target).is_some_and(|all| !all.contains(anchor)) {
                "no such heading"
            } else {
                continue;
            };
            let line = text[..offset].split('\n').count();
            violations.push(format!("{}:{line}: {link}: {problem}", path.display()));
        }
    }
    violations.extend(unlisted.iter().map(|page| format!("{SUMMARY}: {} is not listed", page.display())));
    violations
}

/// The targets of a page's links and images that are not URLs, with their offsets.
fn links(page: &str) -> Vec<(usize, String)> {
    let events = Parser::new_ext(page, Options::ENABLE_TABLES).into_offset_iter();
    let links = events.filter_map(|(event, range)| match event {
        Event::Start(Tag::Link { dest_url, .. } | Tag::Image { dest_url, .. }) => {
            Some((range.start, dest_url.into_string()))
        }
        _ => None,
    });
    links.filter(|(_, target)| !target.contains([':', '@'])).collect()
}

/// The manual's pages that a comment or a message names, with their offsets.
fn manual_paths(text: &str) -> Vec<(usize, String)> {
    let is_in_path = |c: char| c.is_alphanumeric() || "/._-#".contains(c);
    let paths = text.match_indices(MANUAL).filter_map(|(offset, _)| {
        let path = text[offset..].split(|c| !is_in_path(c)).next()?.trim_end_matches('.');
        let is_ours = !text[..offset].trim_end_matches("../").ends_with(is_in_path);
        (is_ours && path.contains(".md")).then(|| (offset, path.to_owned()))
    });
    paths.collect()
}

/// The anchors of a page's headings, as GitHub and mdBook derive them.
fn anchors(page: &str) -> BTreeSet<String> {
    let mut anchors = BTreeSet::new();
    let mut heading = String::new();
    for event in Parser::new(page) {
        match event {
            Event::Start(Tag::Heading { .. }) => heading.clear(),
            Event::Text(text) | Event::Code(text) => heading.push_str(&text),
            Event::End(TagEnd::Heading(_)) => {
                let mut base = heading.to_lowercase().replace(' ', "-");
                base.retain(|c| c.is_alphanumeric() || "-_".contains(c));
                let numbered = (1..).map(|number| format!("{base}-{number}"));
                let free = [base.clone()].into_iter().chain(numbered).find(|name| !anchors.contains(name));
                anchors.extend(free);
            }
            _ => {}
        }
    }
    anchors
}

/// The file that a link on `page` names, relative to the repository.
fn resolve(page: &Path, link: &str) -> PathBuf {
    let joined = if link.is_empty() { page.to_owned() } else { page.with_file_name(link) };
    let mut target = PathBuf::new();
    for part in joined.components().filter(|part| *part != Component::CurDir) {
        if part == Component::ParentDir && target.file_name().is_some() {
            target.pop();
        } else {
            target.push(part);
        }
    }
    target
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_broken_references_are_reported() {
        // `~` stands for the manual's directory, since this file is checked too.
        let files = [
            ("README.md", "[a](./~a/b.md#the-stores---quota) [b](src) [c](https://a.example)\n![d](../src)"),
            ("~SUMMARY.md", "- [b](a/b.md)"),
            ("~a/b.md", "# The store's `--quota`\n# X\n# X\n```\n# Y\n[a](no)\n```\n[a](#x-1) [b](#y)"),
            ("~c.md", "[a](../README.md) `[b](no)` [c](a)"),
            ("src/a.rs", "// See ~c.md. https://a.example/~d.md\n\"../~d.md\" ~c.md#x"),
        ];
        let files = files.map(|(path, text)| (path.replace('~', MANUAL).into(), text.replace('~', MANUAL)));
        let expected = [
            "README.md:2: ../src: no such file in git",
            "~a/b.md:8: #y: no such heading",
            "~c.md:1: ../README.md: not a file of the rendered manual; name it in a code span",
            "~c.md:1: a: not a file of the rendered manual; name it in a code span",
            "src/a.rs:2: ~d.md: no such file in git",
            "src/a.rs:2: ~c.md#x: no such heading",
            "~SUMMARY.md: ~c.md is not listed",
        ];
        assert_eq!(violations(&files.into()), expected.map(|line| line.replace('~', MANUAL)));
    }
}
