//! `wlctl`: kubectl's commands for Windlass and any other Kubernetes API server.
//!
//! - `commands`: a module for each subcommand
//! - `session`, `kubeconfig`, `kuberc`: connections, credentials, preferences
//! - `discovery`, `selection`, `manifests`: the objects that a command line names
//! - `writing`, `output`, `failures`: patches, printers, exit codes
//! - `diagnosis`, `progress`: `why` and `apply --wait`
//! - `console`: the web console's server; its page is in `cli/console`

// The print macros shadow the standard ones, and escape control characters.
#[allow(unused_imports, reason = "a later `eprint!` must escape too")]
#[macro_use(command, eprint, eprintln)]
extern crate process;

mod commands;
mod completion;
mod console;
mod diagnosis;
mod discovery;

mod examples;
mod executables;
mod failures;
mod flags;
mod klog;
mod kubeconfig;
mod kuberc;
mod lookup;
mod manifests;
mod output;
mod plugins;
mod progress;
mod record;
mod resource_info;
mod selection;
mod session;
mod terminal;
#[cfg(test)]
mod tests;
mod text;
mod time;
mod writing;

use std::ffi::OsString;
use std::process::ExitCode;

use anyhow::Result;
use clap::{CommandFactory, Parser, Subcommand};

use crate::commands::Command;
use crate::examples::WithExamples;
use crate::failures::{ExitCodeError, VerbatimError, exit_code, format_error};
use crate::flags::Scan;
use crate::kuberc::Preferences;
use crate::record::Recorder;
use crate::session::{ConnectionArgs, Session};

/// Command-line client for Windlass and Kubernetes clusters, with the commands, flags and output of kubectl.
#[derive(Debug, Parser)]
#[command(name = "wlctl", version, with_examples = "")]
struct Arguments {
    #[command(flatten)]
    connection: ConnectionArgs,
    #[command(subcommand)]
    verb: Verb,
}

#[derive(Debug, Subcommand)]
enum Verb {
    #[command(flatten)]
    Cluster(Box<Command>),
    /// Build a kustomization with an installed kustomize, and print its manifests.
    Kustomize(manifests::kustomize::KustomizeArgs),
    /// Show and change kubeconfig files.
    #[command(subcommand)]
    Config(Box<commands::config::ConfigCommand>),
    /// Show and change your preferences: aliases, default flags and the credential plugin policy.
    #[command(subcommand)]
    Kuberc(Box<commands::kuberc::KubercCommand>),
    /// Inspect plugins: executables named wlctl-NAME or kubectl-NAME, which run as `wlctl NAME`.
    #[command(subcommand)]
    Plugin(plugins::PluginCommand),
    #[command(name = completion::REQUEST, hide = true, disable_help_flag = true)]
    Complete {
        #[arg(last = true)]
        words: Vec<String>,
    },
    /// Print the completion script for a shell.
    Completion {
        /// The shell to print the script for.
        shell: clap_complete::Shell,
    },
}

fn main() -> ExitCode {
    // Like kubectl, wlctl knows the kinds and fields of the latest release, whichever the cluster serves.
    api::Release::LATEST.serve();
    let (root, words) = (Arguments::command(), std::env::args_os().collect::<Vec<_>>());
    let scan = Scan::new(&root, &words);
    let (arguments, recorder) = match parse(&root, &scan, &words) {
        Ok(parsed) => parsed,
        Err(error) => {
            // Help and --version run nothing that an invalid kuberc could have forbidden.
            if let Some(help) = flags::requested_help::<Arguments>(&root, &words) {
                eprintln!("Warning: {error:#}");
                help.exit();
            }
            eprintln!("{}", format_error(&error, ""));
            return ExitCode::from(flags::usage_exit_code(&scan.verbs));
        }
    };
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime.expect("the process can create an epoll instance");
    let code = runtime.block_on(run(&root, arguments, recorder));
    // A blocking read of standard input would keep the runtime alive until the next key press.
    runtime.shutdown_background();
    code
}

/// Parses the command line with the user's preferences applied. Does not return if it names a plugin.
fn parse(root: &clap::Command, scan: &Scan<'_>, typed: &[OsString]) -> Result<(Arguments, Recorder)> {
    let reads_own_file =
        scan.verbs.first().is_some_and(|verb| verb == "kuberc" || verb == completion::REQUEST);
    let preferences = if reads_own_file { Preferences::default() } else { Preferences::load(scan)? };
    let mut words = match preferences.expand_alias(root, scan)? {
        Some(expanded) => expanded,
        None => {
            plugins::exec(scan, typed)?;
            preferences.add_defaults(root, scan)?.unwrap_or_else(|| typed.to_vec())
        }
    };
    let mut arguments: Arguments = flags::parse(root, &words);
    arguments.connection.plugin_policy = preferences.policy;
    // The options of a kuberc may hold secrets, and the change cause is stored in objects.
    let is_private =
        |word: &str| word.starts_with("--") && word.contains('=') && !word.starts_with("--record=");
    words.retain(|word| typed.contains(word) || !is_private(&word.to_string_lossy()));
    Ok((arguments, Recorder::new(&flags::binary_name(), &Scan::new(root, &words))))
}

async fn open(args: &ConnectionArgs, recorder: Recorder) -> Result<Session> {
    let mut session = Session::open(args)?;
    session.recorder = recorder;
    if args.match_server_version {
        session.ensure_same_version().await?;
    }
    Ok(session)
}

async fn run(root: &clap::Command, arguments: Arguments, recorder: Recorder) -> ExitCode {
    let (server, result) = match arguments.verb {
        Verb::Completion { shell } => (String::new(), completion::print(shell)),
        Verb::Kustomize(args) => (String::new(), args.run()),
        Verb::Complete { words } => (String::new(), completion::complete(&words).await),
        Verb::Config(command) => (String::new(), command.run(&arguments.connection)),
        Verb::Kuberc(command) => (String::new(), command.run(root, arguments.connection.kuberc.as_deref())),
        Verb::Plugin(command) => (String::new(), command.run(root)),
        Verb::Cluster(command) => match open(&arguments.connection, recorder).await {
            Ok(session) => {
                let result = command.run(&session).await;
                (session.server.clone(), result.and_then(|()| session.finish(&arguments.connection)))
            }
            // For `diff`, 1 means that there are differences.
            Err(error) if matches!(*command, Command::Diff(_)) => {
                (String::new(), Err(VerbatimError { text: format_error(&error, ""), code: 2 }.into()))
            }
            Err(error) => (String::new(), Err(error)),
        },
    };
    let Err(error) = result else { return ExitCode::SUCCESS };
    let message = format_error(&error, &server);
    if !message.is_empty() {
        eprintln!("{message}");
    }
    ExitCode::from(exit_code(&error))
}
