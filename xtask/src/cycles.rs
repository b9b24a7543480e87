//! Finds import cycles between the top-level modules of a crate, from `crate::` and `super::` paths outside tests.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

/// One source file of a crate.
pub(crate) struct Source<'a> {
    /// The path below `src/`, such as `pods/worker.rs`.
    pub(crate) path: &'a str,
    pub(crate) text: &'a str,
}

/// For each module, the modules that it imports, each with a file that does.
type Graph<'a> = BTreeMap<&'a str, BTreeMap<&'a str, &'a str>>;

/// A shortest cycle through each module that is in one, unless an earlier cycle names the module.
pub(crate) fn find(sources: &[Source<'_>]) -> Vec<String> {
    let graph = graph(sources);
    let (mut named, mut found) = (BTreeSet::new(), Vec::new());
    for module in graph.keys() {
        let Some(cycle) = shortest_cycle(&graph, module).filter(|_| !named.contains(module)) else {
            continue;
        };
        let step = |pair: &[&str]| format!("{} imports {}", graph[pair[0]][pair[1]], pair[1]);
        found.push(cycle.windows(2).map(step).collect::<Vec<_>>().join(", "));
        named.extend(cycle);
    }
    found
}

fn graph<'a>(sources: &[Source<'a>]) -> Graph<'a> {
    let (roots, files): (Vec<_>, Vec<_>) =
        sources.iter().partition(|source| matches!(source.path, "lib.rs" | "main.rs"));
    let mut owners: BTreeMap<&str, &str> =
        files.iter().map(|file| module_path(file.path)[0]).map(|module| (module, module)).collect();
    let root_uses = roots.iter().flat_map(|root| root.text.split("use ").skip(1));
    for (module, names) in root_uses.filter_map(|rest| rest.split(';').next()?.split_once("::")) {
        if owners.get(module) == Some(&module) {
            for name in names.split(|c| !is_in_name(c)).filter(|name| !name.is_empty()) {
                owners.entry(name).or_insert(module);
            }
        }
    }
    let test_modules = test_modules(sources);
    let mut graph = Graph::new();
    for file in files {
        let path = module_path(file.path);
        if file.path.ends_with("tests.rs") || test_modules.iter().any(|module| path.starts_with(module)) {
            continue;
        }
        let code = without_tests_and_comments(file.text);
        let up = "super::".repeat(path.len());
        let rests = ["crate::", &up].into_iter().flat_map(|start| code.split(start).skip(1));
        for name in rests.flat_map(first_segments) {
            if let Some(&owner) = owners.get(name).filter(|owner| **owner != path[0]) {
                graph.entry(path[0]).or_default().entry(owner).or_insert(file.path);
            }
        }
    }
    graph
}

fn module_path(file: &str) -> Vec<&str> {
    let path = file.trim_end_matches(".rs").split('/');
    path.filter(|part| !matches!(*part, "mod" | "lib" | "main")).collect()
}

/// The modules that are declared as `#[cfg(test)] mod NAME;`.
fn test_modules<'a>(sources: &[Source<'a>]) -> Vec<Vec<&'a str>> {
    let of = |source: &Source<'a>| {
        let parent = module_path(source.path);
        let items = source.text.split("#[cfg(test)]\n").skip(1).filter_map(|rest| rest.lines().next());
        let names = items.filter_map(|line| line.split_once("mod ")?.1.strip_suffix(';'));
        names.map(move |name| [&parent[..], &[name]].concat())
    };
    sources.iter().flat_map(of).collect()
}

/// Strips test items and comments. Relies on rustfmt: an item ends at the indentation at which it began.
fn without_tests_and_comments(text: &str) -> String {
    let (mut code, mut test_indent) = (String::new(), None);
    for line in text.lines() {
        let indent = line.len() - line.trim_start().len();
        match test_indent {
            None if line.trim() == "#[cfg(test)]" => test_indent = Some(indent),
            None => code.extend([line.split("//").next().unwrap_or_default(), "\n"]),
            Some(start) if indent == start && line.ends_with([';', '}', ',']) => test_indent = None,
            Some(_) => {}
        }
    }
    code
}

/// `a` of `a::b`, and `a` and `c` of `{a::{b}, c}`.
fn first_segments(path: &str) -> Vec<&str> {
    fn name(text: &str) -> &str {
        text.trim_start().split(|c| !is_in_name(c)).next().unwrap_or_default()
    }
    let (mut names, mut depth) = (vec![name(path)], 0);
    for (at, character) in path.char_indices() {
        depth += i32::from(character == '{') - i32::from(character == '}');
        match (character, depth) {
            (_, ..=0) => break,
            ('{' | ',', 1) => names.push(name(&path[at + 1..])),
            _ => {}
        }
    }
    names
}

fn is_in_name(character: char) -> bool {
    character.is_alphanumeric() || character == '_'
}

/// The shortest cycle through `start`, which is both its first and its last element.
fn shortest_cycle<'a>(graph: &Graph<'a>, start: &'a str) -> Option<Vec<&'a str>> {
    let (mut paths, mut seen) = (VecDeque::from([vec![start]]), BTreeSet::new());
    while let Some(path) = paths.pop_front() {
        for &next in graph.get(path.last()?).into_iter().flat_map(BTreeMap::keys) {
            let longer = [&path[..], &[next]].concat();
            if next == start {
                return Some(longer);
            }
            if seen.insert(next) {
                paths.push_back(longer);
            }
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_import_closes_a_cycle_however_it_is_written_unless_it_is_in_a_test() {
        let root = "mod a;\nmod b;\npub use a::{Thing, other};\n";
        for (path, text, closes) in [
            ("b/inner.rs", "use crate::a::Thing;", true),
            ("b/inner.rs", "use crate::{c::{x, y}, Thing};", true),
            ("b/inner.rs", "fn f() { super::super::a::g() }", true),
            ("b/inner.rs", "#[cfg(test)]\nuse x;\nuse crate::a;", true),
            ("b/inner.rs", "use super::a;\nuse crate::{c::{a}};", false),
            ("b/inner.rs", "/// See [`crate::a`].", false),
            ("b/inner.rs", "#[cfg(test)]\nmod tests {\n    use x;\n    use crate::a;\n}", false),
            ("b/fixtures.rs", "use crate::a;", false),
        ] {
            let files = [
                ("lib.rs", root),
                ("a.rs", "use super::b;"),
                ("b/mod.rs", "#[cfg(test)]\nmod fixtures;\nmod inner;"),
                (path, text),
            ];
            let expected = closes.then_some("a.rs imports b, b/inner.rs imports a");
            let found = find(&files.map(|(path, text)| Source { path, text }));
            assert_eq!(found, Vec::from_iter(expected), "{text}");
        }
    }
}
