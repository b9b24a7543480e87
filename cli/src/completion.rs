//! `wlctl completion`. The scripts for bash, zsh and fish call `wlctl __complete`, which looks up kinds and objects.

use std::ffi::OsString;
use std::time::Duration;

use anyhow::Result;
use api::jsonpath::plain;
use clap::{Arg, Args, Command, CommandFactory, FromArgMatches};
use clap_complete::Shell;

use crate::Arguments;
use crate::flags::Scan;
use crate::kubeconfig::{self, Files};
use crate::kuberc::{PluginPolicy, Preferences};
use crate::output::{show, show_raw};
use crate::plugins;
use crate::session::{ConnectionArgs, Session};

/// The hidden subcommand that completion scripts call, with the command line up to the cursor.
pub(crate) const REQUEST: &str = "__complete";
/// How long completion waits for the API server.
const TIMEOUT: Duration = Duration::from_secs(5);
const METADATA: &str = "application/json;as=PartialObjectMetadataList;v=v1;g=meta.k8s.io,application/json";
const FORMATS: &str = "custom-columns= go-template= json jsonpath= name wide yaml";

// Bash splits words at = and :, so the line is split anew, and what bash leaves in place is cut from the results.
const BASH: &str = r#"_wlctl() {
    local line=${COMP_LINE:0:COMP_POINT} words word
    read -ra words <<< "$line"
    [[ $line == *[[:space:]] ]] && words+=("")
    word=${words[${#words[@]}-1]}
    COMPREPLY=()
    while IFS= read -r line; do
        COMPREPLY+=("${line#"${word%"$2"}"}")
    done < <(wlctl __complete -- "${words[@]:1}" 2> /dev/null < /dev/null)
    [[ ${COMPREPLY[0]} == *[=/] ]] && compopt -o nospace 2> /dev/null
    return 0
}
complete -o default -F _wlctl wlctl
"#;
const ZSH: &str = r#"#compdef wlctl
_wlctl() {
    local -a found
    found=(${(f)"$(wlctl __complete -- "${(@)words[2,CURRENT]}" 2> /dev/null < /dev/null)"})
    if (( $#found )); then
        compadd -S '' -- ${(M)found:#*[=/]}
        compadd -- ${found:#*[=/]}
    else
        _files
    fi
}
if [[ $funcstack[1] == _wlctl ]]; then _wlctl "$@"; else compdef _wlctl wlctl; fi
"#;
const FISH: &str = r#"function __wlctl
    set -l word (commandline -ct)
    wlctl __complete -- (commandline -opc)[2..-1] "$word" 2> /dev/null < /dev/null | string match -r '.+'
    or __fish_complete_path "$word"
end
complete -c wlctl -f -a '(__wlctl)'
"#;

/// Prints the script for `shell`.
pub(crate) fn print(shell: Shell) -> Result<()> {
    let mut script = Vec::new();
    match shell {
        Shell::Bash => script.extend(BASH.bytes()),
        Shell::Zsh => script.extend(ZSH.bytes()),
        Shell::Fish => script.extend(FISH.bytes()),
        _ => clap_complete::generate(shell, &mut Arguments::command(), "wlctl", &mut script),
    }
    show_raw(script)
}

/// Prints the completions of the last word, one per line.
pub(crate) async fn complete(words: &[String]) -> Result<()> {
    let Some((word, before)) = words.split_last() else { return Ok(()) };
    let mut root = Arguments::command();
    let scan = Scan::path(&root, before.iter().map(String::as_str));
    let mut preferences = Preferences::load(&scan)?;
    // The arguments that an alias appends come after the cursor.
    preferences.aliases.iter_mut().for_each(|alias| alias["appendArgs"] = serde_json::Value::Null);
    let expanded = preferences.expand_alias(&root, &scan)?.or(preferences.add_defaults(&root, &scan)?);
    let expanded: Option<Vec<_>> =
        expanded.map(|words| words[1..].iter().map(|word| word.display().to_string()).collect());
    root.build();
    let line = CommandLine::read(&root, expanded.as_deref().unwrap_or(before));
    let (prefix, source) = line.source(word);
    let timeout = async {
        tokio::time::sleep(TIMEOUT).await;
        crate::session::oidc::finish_refresh().await;
    };
    let mut found = tokio::select! {
        found = line.candidates(source, preferences.policy) => found?,
        () = timeout => anyhow::bail!("no response in {TIMEOUT:?}"),
    };
    if before.is_empty() {
        found.extend(preferences.aliases.iter().map(|alias| plain(&alias["name"])));
    }
    if line.command.has_subcommands() {
        let plugins = plugins::installed();
        found.extend(
            plugins.iter().filter_map(|plugin| plugin.words().strip_prefix(before)?.first().cloned()),
        );
    }
    found.sort();
    found.dedup();
    let lines = found.iter().map(|item| format!("{prefix}{item}\n"));
    show(lines.filter(|line| line.starts_with(word)).collect::<String>())
}

/// Where candidates come from.
#[derive(Debug, PartialEq)]
enum Source {
    Words(Vec<String>),
    /// The entry names in a section of the kubeconfig.
    Entries(&'static str),
    Kinds,
    Objects(String),
    Containers(String),
}

/// The parsed words before the one to complete.
struct CommandLine<'a> {
    command: &'a Command,
    verbs: Vec<&'a str>,
    positionals: Vec<&'a str>,
    /// Global flags, as `--name=value`.
    connection: Vec<OsString>,
    /// The flag whose value comes next.
    pending_flag: Option<&'a Arg>,
}

impl<'a> CommandLine<'a> {
    fn read(root: &'a Command, words: &'a [String]) -> Self {
        let mut line = Self {
            command: root,
            verbs: Vec::new(),
            positionals: Vec::new(),
            connection: Vec::new(),
            pending_flag: None,
        };
        for word in words {
            let (flag, value) = match line.pending_flag.take() {
                Some(flag) => (Some(flag), Some(word.as_str())),
                None => line.flag(word),
            };
            match (flag, value, line.command.find_subcommand(word)) {
                (Some(flag), None, _)
                    if flag.get_action().takes_values() && !flag.is_require_equals_set() =>
                {
                    line.pending_flag = Some(flag)
                }
                (Some(flag), value, _) if flag.is_global_set() => {
                    let value = value.map(|value| format!("={value}")).unwrap_or_default();
                    line.connection.extend(flag.get_long().map(|name| format!("--{name}{value}").into()));
                }
                (None, _, Some(command)) if line.positionals.is_empty() => {
                    line.command = command;
                    line.verbs.push(command.get_name());
                }
                (None, ..) => line.positionals.push(word),
                _ => {}
            }
        }
        line
    }

    /// Returns the flag that a word names (the last of a group such as `-itc`), and its value if the word has one.
    fn flag<'w>(&self, word: &'w str) -> (Option<&'a Arg>, Option<&'w str>) {
        let flags = || self.command.get_arguments();
        if let Some(long) = word.strip_prefix("--") {
            let (name, value) =
                long.split_once('=').map_or((long, None), |(name, value)| (name, Some(value)));
            return (flags().find(|flag| flag.get_long() == Some(name)), value);
        }
        let (mut rest, mut found) = (word.strip_prefix('-').unwrap_or_default().chars(), None::<&Arg>);
        while let Some(short) =
            found.is_none_or(|flag| !flag.get_action().takes_values()).then(|| rest.next()).flatten()
        {
            found = flags().find(|flag| flag.get_short() == Some(short));
        }
        (
            found,
            Some(rest.as_str()).filter(|value| !value.is_empty()).map(|value| value.trim_start_matches('=')),
        )
    }

    /// Returns the prefix of the word that is kept, and the source of candidates for the rest.
    fn source<'w>(&self, word: &'w str) -> (&'w str, Source) {
        if let Some(flag) = self.pending_flag {
            return ("", self.values(flag));
        }
        if word.starts_with('-') {
            if let Some(((name, _), flag)) = word.split_once('=').zip(self.flag(word).0) {
                return (&word[..=name.len()], self.values(flag));
            }
            let flags =
                self.command.get_arguments().filter(|flag| !flag.is_hide_set()).filter_map(Arg::get_long);
            return ("", Source::Words(flags.map(|name| format!("--{name}")).collect()));
        }
        let objects = |kind: &str| Source::Objects(kind.to_owned());
        let source = match (self.verbs.as_slice(), self.positionals.as_slice()) {
            _ if self.command.has_subcommands() => Source::Words(
                self.command
                    .get_subcommands()
                    .filter(|verb| !verb.is_hide_set())
                    .map(|verb| verb.get_name().to_owned())
                    .collect(),
            ),
            (_, words) if words.contains(&"--") => Source::Words(Vec::new()),
            (["config", verb], []) if verb.contains("context") => Source::Entries("contexts"),
            (["config", "set-cluster" | "delete-cluster"], []) => Source::Entries("clusters"),
            (["config", "set-credentials" | "delete-user"], []) => Source::Entries("users"),
            (["cordon" | "uncordon" | "drain"], _) => objects("nodes"),
            (["top", kind], []) => objects(kind),
            (["certificate", _], _) => objects("certificatesigningrequests"),
            (["explain"], []) | (["auth", "can-i"], [_]) => Source::Kinds,
            ([verb, ..], words) if !takes_object(verb, words.len()) => self
                .command
                .get_positionals()
                .next()
                .map_or(Source::Words(Vec::new()), |first| self.values(first)),
            _ if word.contains('/') => {
                let kind = word.split('/').next().unwrap_or_default();
                return (&word[..=kind.len()], objects(kind));
            }
            (["logs" | "exec" | "attach" | "port-forward" | "debug"], _) => objects("pods"),
            (_, [kind, ..]) if !kind.contains('/') => objects(kind),
            _ => return (&word[..word.rfind(',').map_or(0, |at| at + 1)], Source::Kinds),
        };
        ("", source)
    }

    fn values(&self, flag: &Arg) -> Source {
        let possible: Vec<_> =
            flag.get_possible_values().iter().map(|value| value.get_name().to_owned()).collect();
        match (flag.get_long(), self.positionals.first()) {
            _ if !possible.is_empty() => Source::Words(possible),
            (Some("namespace"), _) => Source::Objects("namespaces".to_owned()),
            (Some("context"), _) => Source::Entries("contexts"),
            (Some("cluster"), _) => Source::Entries("clusters"),
            (Some("user"), _) => Source::Entries("users"),
            (Some("container"), Some(pod)) => Source::Containers((*pod).to_owned()),
            (Some("output"), _) => Source::Words(FORMATS.split(' ').map(str::to_owned).collect()),
            _ => Source::Words(possible),
        }
    }

    async fn candidates(&self, source: Source, policy: PluginPolicy) -> Result<Vec<String>> {
        let parser =
            ConnectionArgs::augment_args(Command::new("wlctl")).no_binary_name(true).args_override_self(true);
        let mut flags = ConnectionArgs::from_arg_matches(&parser.try_get_matches_from(&self.connection)?)?;
        flags.plugin_policy = policy;
        let names = |list: &serde_json::Value, at: &str| -> Vec<String> {
            list.as_array().into_iter().flatten().filter_map(|item| item.pointer(at)).map(plain).collect()
        };
        let read = async |kind: &str, name: &str, accept| {
            let session = Session::open(&flags)?;
            let target = session.kinds().await?.resolve(kind)?[0].target(&session.namespace).named(name);
            session.document(&target.path(), accept).await
        };
        Ok(match source {
            Source::Words(words) => words,
            Source::Entries(section) => {
                let config = Files::read(&kubeconfig::paths(flags.kubeconfig.as_deref()))?.merged();
                kubeconfig::fields(&config[section]).map(|(name, _)| name.clone()).collect()
            }
            Source::Kinds => {
                Session::open(&flags)?.kinds().await?.0.iter().map(|kind| kind.full_plural()).collect()
            }
            Source::Objects(kind) => names(&read(&kind, "", METADATA).await?["items"], "/metadata/name"),
            Source::Containers(word) => {
                let (kind, name) = word.split_once('/').unwrap_or(("pods", &word));
                let object = read(kind, name, "application/json").await?;
                let spec = object.pointer("/spec/template/spec").unwrap_or(&object["spec"]);
                [names(&spec["containers"], "/name"), names(&spec["initContainers"], "/name")].concat()
            }
        })
    }
}

/// Whether a command takes a resource type or object name after `count` positional arguments.
fn takes_object(verb: &str, count: usize) -> bool {
    const ONE: &str = "logs exec attach port-forward debug";
    const MANY: &str =
        "get describe delete edit patch label annotate scale autoscale expose taint wait why rollout set";
    MANY.split(' ').any(|known| known == verb) || (count == 0 && ONE.split(' ').any(|known| known == verb))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_position_has_its_candidates() {
        let mut root = Arguments::command();
        root.build();
        let objects = |kind: &str| Source::Objects(kind.to_owned());
        for (text, prefix, source) in [
            ("get po", "", Source::Kinds),
            ("get pods,de", "pods,", Source::Kinds),
            ("-n x get -o wide deploy ", "", objects("deploy")),
            ("rollout status deploy/w", "deploy/", objects("deploy")),
            ("exec -it ", "", objects("pods")),
            ("exec web -itc ", "", Source::Containers("web".to_owned())),
            ("exec web -- l", "", Source::Words(Vec::new())),
            ("get --context=", "--context=", Source::Entries("contexts")),
            ("config use-context ", "", Source::Entries("contexts")),
            ("apply -f ", "", Source::Words(Vec::new())),
        ] {
            let words: Vec<_> = text.split(' ').map(str::to_owned).collect();
            let (word, before) = words.split_last().unwrap();
            assert_eq!(CommandLine::read(&root, before).source(word), (prefix, source), "{text}");
        }
    }
}
