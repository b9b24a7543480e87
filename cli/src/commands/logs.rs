//! `wlctl logs`.

use std::time::Duration;

use anyhow::{Context, Result, anyhow, bail, ensure};
use clap::Args;
use client::ListOptions;
use client::rest::{escape, lines};
use futures_util::StreamExt;
use http::Request;
use http_body_util::BodyExt;

use super::containers::{CONTAINER_LISTS, container, named, names, pods_of};
use crate::failures::is_not_found;
use crate::output::{show, show_raw, warn_no_resources, write_out};
use crate::selection::{ResourceInfo, list};
use crate::session::Session;
use crate::time::duration;

#[derive(Args, Debug)]
pub(crate) struct LogsArgs {
    /// Pod or workload, as POD or TYPE/NAME, optionally followed by a container name.
    #[arg(value_name = "POD", num_args = 0..=2)]
    words: Vec<String>,
    /// Label selector; prints the logs of all matching pods.
    #[arg(short = 'l', long, default_value = "", hide_default_value = true)]
    selector: String,
    /// Container name (default: the pod's default container).
    #[arg(short, long)]
    container: Option<String>,
    /// Print the logs of all containers of the pod.
    #[arg(long)]
    all_containers: bool,
    /// Print the logs of all pods of the workload; implies --prefix.
    #[arg(long)]
    all_pods: bool,
    /// Keep streaming new log lines.
    #[arg(short, long)]
    follow: bool,
    /// Print the log of the container's previous instance, before its last restart.
    #[arg(short, long)]
    previous: bool,
    /// Number of most recent lines to print; -1 for all (default: all, or 10 with --selector).
    #[arg(long, allow_hyphen_values = true, value_name = "LINES")]
    tail: Option<i64>,
    /// Print only lines newer than this duration, such as 5s or 2m.
    #[arg(long, value_parser = duration)]
    since: Option<Duration>,
    /// Print only lines after this time (RFC 3339).
    #[arg(long, value_name = "TIME")]
    since_time: Option<String>,
    /// Prefix each line with its timestamp.
    #[arg(long)]
    timestamps: bool,
    /// Prefix each line with its pod and container.
    #[arg(long)]
    prefix: bool,
    /// Maximum number of bytes to print from each log.
    #[arg(long, value_name = "BYTES")]
    limit_bytes: Option<u64>,
    /// Report a log that cannot be read, and continue with the others.
    #[arg(long)]
    ignore_errors: bool,
    /// Maximum number of logs to follow at once (default: no limit).
    #[arg(long, value_name = "COUNT")]
    max_log_requests: Option<usize>,
    /// Let the API server skip verifying the kubelet's serving certificate.
    #[arg(long)]
    insecure_skip_tls_verify_backend: bool,
    /// How long to wait for the workload to have a pod.
    #[arg(long, default_value = "20s", value_parser = duration, value_name = "DURATION")]
    pod_running_timeout: Duration,
}

impl LogsArgs {
    pub(crate) async fn run(self, session: &Session) -> Result<()> {
        let query = self.query()?;
        let name = self.container.as_ref().or(self.words.get(1)).map(String::as_str);
        if let (Some(_), Some(word)) = (&self.container, self.words.get(1)) {
            eprintln!("Warning: the container name {word} has no effect with -c");
        }
        if let Some(name) = name.filter(|_| self.all_containers) {
            eprintln!("Warning: the container name {name} has no effect with --all-containers");
        }
        let mut sources = Vec::new();
        let pods = self.pods(session).await?;
        for pod in &pods {
            let containers = if self.all_containers {
                CONTAINER_LISTS.map(|list| names(pod, list)).concat()
            } else {
                vec![container(pod, name, false)?]
            };
            sources.extend(containers.into_iter().map(|container| (pod, container)));
        }
        if sources.is_empty() {
            warn_no_resources(Some(&session.namespace));
        }
        let is_concurrent = self.follow && sources.len() > 1;
        if let Some(limit) = self.max_log_requests.filter(|limit| is_concurrent && sources.len() > *limit) {
            bail!(
                "you are attempting to follow {} log streams, but maximum allowed concurrency is {limit}, use --max-log-requests to increase the limit",
                sources.len()
            );
        }
        let streams = sources.iter().map(async |(pod, container)| {
            let prefix = (self.prefix || self.all_pods).then(|| format!("[pod/{}/{container}] ", pod.name()));
            // Concurrent logs are written by whole lines.
            let prefix = prefix.or(is_concurrent.then(String::new));
            match copy(session, pod, container, &query, prefix, &[]).await {
                Err(error) if self.ignore_errors => show(format!("error: {error:#}\n")),
                copied => copied,
            }
        });
        if is_concurrent {
            return futures_util::future::try_join_all(streams).await.map(drop);
        }
        for stream in streams {
            stream.await?;
        }
        Ok(())
    }

    async fn pods(&self, session: &Session) -> Result<Vec<ResourceInfo>> {
        if !self.selector.is_empty() {
            if let Some(word) = self.words.first() {
                eprintln!("Warning: the pod name {word} has no effect with --selector");
            }
            let options = ListOptions { labels: self.selector.clone(), ..Default::default() };
            return list(session, "pods", &session.namespace, &options).await;
        }
        let word =
            self.words.first().context("expected 'logs [-f] [-p] (POD | TYPE/NAME) [-c CONTAINER]'")?;
        let owner = named(session, word).await.map_err(|error| {
            if is_not_found(&error) {
                anyhow!("error from server (NotFound): {error} in namespace {:?}", session.namespace)
            } else {
                error
            }
        })?;
        let mut pods = pods_of(session, &owner, self.pod_running_timeout).await?;
        if pods.len() > 1 && !self.all_pods {
            eprintln!("Found {} pods, using pod/{}", pods.len(), pods[0].name());
            pods.truncate(1);
        }
        Ok(pods)
    }

    /// Builds the query parameters, each preceded by `&`.
    fn query(&self) -> Result<String> {
        let since = self.since.filter(|since| !since.is_zero());
        ensure!(
            since.is_none() || self.since_time.is_none(),
            "at most one of `sinceTime` or `sinceSeconds` may be specified"
        );
        if self.tail.is_some_and(|lines| lines < -1) {
            eprintln!("Warning: a negative --tail has no effect");
        }
        let tail = self.tail.or((!self.selector.is_empty()).then_some(10)).filter(|lines| *lines >= 0);
        let mut query = String::new();
        query.extend(self.follow.then_some("&follow=true"));
        query.extend(self.previous.then_some("&previous=true"));
        query.extend(self.timestamps.then_some("&timestamps=true"));
        query.extend(self.insecure_skip_tls_verify_backend.then_some("&insecureSkipTLSVerifyBackend=true"));
        query.extend(tail.map(|lines| format!("&tailLines={lines}")));
        query.extend(since.map(|since| format!("&sinceSeconds={}", since.as_secs().max(1))));
        query.extend(self.since_time.as_ref().map(|time| format!("&sinceTime={}", escape(time))));
        query.extend(self.limit_bytes.filter(|bytes| *bytes > 0).map(|bytes| format!("&limitBytes={bytes}")));
        Ok(query)
    }
}

/// Prints a container's log until the container ends, without the start that was `printed` already.
pub(super) async fn follow(
    session: &Session,
    pod: &ResourceInfo,
    container: &str,
    printed: &[u8],
) -> Result<()> {
    copy(session, pod, container, "&follow=true", None, printed).await
}

/// A container's log up to now. A failure is a warning, and gives an empty log.
pub(super) async fn so_far(session: &Session, pod: &ResourceInfo, container: &str) -> client::Raw {
    const TIMEOUT: Duration = Duration::from_secs(5);
    let uri = format!("{}?container={}", pod.target().sub("log").path(), escape(container));
    let read =
        async { anyhow::Ok(tokio::time::timeout(TIMEOUT, session.client.document(&uri, "*/*")).await??) };
    read.await
        .inspect_err(|error| eprintln!("warning: couldn't fetch pre-attach logs: {error}"))
        .unwrap_or_default()
}

async fn copy(
    session: &Session,
    pod: &ResourceInfo,
    container: &str,
    query: &str,
    prefix: Option<String>,
    mut printed: &[u8],
) -> Result<()> {
    let uri = format!("{}?container={}{query}", pod.target().sub("log").path(), escape(container));
    let mut body = session.client.rest().open(Request::get(uri).body(Default::default())?).await?;
    let copied = async {
        if let Some(prefix) = prefix {
            let mut lines = lines(body);
            while let Some(line) = lines.next().await {
                show_raw([prefix.as_bytes(), &line?, b"\n"].concat())?;
            }
            return Ok(());
        }
        while let Some(frame) = body.frame().await {
            if let Some(data) = frame?.data_ref() {
                let repeated = data.len().min(printed.len());
                // After a restart of the container, the log is another.
                let new = data.strip_prefix(&printed[..repeated]).unwrap_or(&data[..]);
                // `show_raw` would exit on a closed pipe, before `run --rm` has deleted its pod.
                ensure!(write_out(new)?, crate::VerbatimError { text: String::new(), code: 0 });
                printed = printed.strip_prefix(&data[..repeated]).unwrap_or_default();
            }
        }
        Ok(())
    };
    let limit = session.timeout.unwrap_or(Duration::MAX);
    tokio::time::timeout(limit, copied).await.context("the log did not end within --request-timeout")?
}
