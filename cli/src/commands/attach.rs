//! `wlctl attach`, and the attaching that `run` and `debug` end with.

use std::time::{Duration, Instant};

use anyhow::{Result, bail, ensure};
use clap::Args;

use super::containers::{CONTAINER_LISTS, POLL_INTERVAL, container, final_phase, find, named, pod_of};
use super::logs;
use super::remote::{self, Streams};
use crate::output::{show, write_out};
use crate::selection::ResourceInfo;
use crate::session::Session;
use crate::time::duration;
use crate::writing;

/// How long a new container may take to start, its image pull included.
const START_TIMEOUT: Duration = Duration::from_secs(300);
const STATUS_LISTS: [&str; 3] = ["initContainerStatuses", "containerStatuses", "ephemeralContainerStatuses"];
const DETACH_KEYS: &str = "ctrl-p,ctrl-q";

#[derive(Args, Debug)]
pub(crate) struct AttachArgs {
    /// Pod or workload, as POD, TYPE/NAME or TYPE NAME.
    #[arg(value_name = "POD", required = true, num_args = 1..=2)]
    words: Vec<String>,
    /// Container name (default: the pod's default container).
    #[arg(short, long)]
    container: Option<String>,
    /// Pass standard input to the container.
    #[arg(short = 'i', long)]
    stdin: bool,
    /// Use the container's terminal.
    #[arg(short, long)]
    tty: bool,
    /// Print only the container's output.
    #[arg(short, long)]
    quiet: bool,
    /// Key sequence that detaches from the terminal and leaves the container running.
    #[arg(long, default_value = DETACH_KEYS, value_name = "KEYS")]
    detach_keys: String,
    /// How long to wait for the workload to have a pod.
    #[arg(long, default_value = "1m", value_parser = duration, value_name = "DURATION")]
    pod_running_timeout: Duration,
}

impl AttachArgs {
    pub(crate) async fn run(self, session: &Session) -> Result<()> {
        let keys = parse_keys(&self.detach_keys)?;
        let owner = named(session, &self.words.join("/")).await?;
        let pod = pod_of(session, &owner, self.pod_running_timeout).await?;
        if let Some(phase) = final_phase(&pod) {
            bail!("cannot attach a container in a completed pod; current phase is {phase}");
        }
        let container = container(&pod, self.container.as_deref(), self.quiet)?;
        attach(session, &pod, &container, [self.stdin, self.tty, self.quiet], keys).await
    }
}

/// Waits for a container to start and attaches to it. Prints its log instead if it has already ended, or if attaching
/// fails. With `replay`, what it wrote before the attach is printed first.
pub(super) async fn to_pod(
    session: &Session,
    pod: &ResourceInfo,
    container: &str,
    [stdin, tty, quiet]: [bool; 3],
    replay: bool,
) -> Result<()> {
    let (started, mut reported) = (Instant::now(), String::new());
    let pod = loop {
        let pod =
            ResourceInfo { kind: pod.kind.clone(), object: writing::get(session, &pod.target()).await? };
        let state =
            find(&pod.object["status"], &STATUS_LISTS, container).map(|status| status["state"].clone());
        let state = state.unwrap_or_default();
        if state["terminated"].is_object() || final_phase(&pod).is_some() {
            return logs::follow(session, &pod, container, &[]).await;
        }
        if state["running"].is_object() {
            break pod;
        }
        if let Some(message) =
            state["waiting"]["message"].as_str().filter(|message| *message != reported && !quiet)
        {
            eprintln!("Warning: container {container}: {message}");
            message.clone_into(&mut reported);
        }
        ensure!(started.elapsed() < START_TIMEOUT, "timed out waiting for container {container} to start");
        tokio::time::sleep(POLL_INTERVAL).await;
    };
    // Without stdin, the log has the same output, including what was written before the attach.
    if !stdin {
        return logs::follow(session, &pod, container, &[]).await;
    }
    let printed = if replay { logs::so_far(session, &pod, container).await } else { Default::default() };
    write_out(&printed)?;
    match attach(session, &pod, container, [stdin, tty, quiet], parse_keys(DETACH_KEYS)?).await {
        Err(error) if falls_back(&error) => {
            eprintln!(
                "warning: couldn't attach to pod/{}, falling back to streaming logs: {error}",
                pod.name()
            );
            logs::follow(session, &pod, container, &printed).await
        }
        ended => ended,
    }
}

/// Excludes local I/O errors, which printing the log would meet too.
fn falls_back(error: &anyhow::Error) -> bool {
    !error.is::<crate::ExitCodeError>() && !error.is::<std::io::Error>()
}

async fn attach(
    session: &Session,
    pod: &ResourceInfo,
    container: &str,
    [stdin, tty, quiet]: [bool; 3],
    detach_keys: Vec<u8>,
) -> Result<()> {
    let has_tty =
        find(&pod.object["spec"], &CONTAINER_LISTS, container).is_some_and(|spec| spec["tty"] == true);
    if tty && !has_tty && !quiet {
        eprintln!("error: Unable to use a TTY - container {container} did not allocate one");
    }
    let streams = Streams { detach_keys, ..Streams::standard(stdin, has_tty, quiet) };
    let is_terminal = streams.tty;
    if !quiet {
        eprintln!("This session, with any secret typed in it, is recorded in the container's log.");
        eprintln!("If you don't see a command prompt, try pressing enter.");
    }
    remote::run(session, pod, container, &[], streams).await?;
    if is_terminal && !quiet && pod.object["spec"]["restartPolicy"] == "Always" {
        let attach = command!("wlctl attach {} -c {} -n {} -i -t", pod.name(), container, pod.namespace());
        show(format!("Session ended, resume using '{attach}' command\n"))?;
    }
    Ok(())
}

/// Parses a key sequence such as `ctrl-p,q` into bytes.
fn parse_keys(text: &str) -> Result<Vec<u8>> {
    let key = |key: &str| match (key.strip_prefix("ctrl-").map(str::as_bytes), key.as_bytes()) {
        (Some([control @ (b'a'..=b'z' | b'@' | b'['..=b'_')]), _) => Ok(control & 0x1f),
        (_, b"DEL") => Ok(0x7f),
        (_, [plain]) => Ok(*plain),
        _ => bail!("could not bind detach keys: unknown key {key:?}; write it as ctrl-p or q"),
    };
    text.split(',').filter(|_| !text.is_empty()).map(key).collect()
}

#[cfg(test)]
mod tests {
    use std::io::{BufRead, BufReader, Write};

    use super::*;

    #[tokio::test]
    async fn an_attach_that_fails_after_the_upgrade_falls_back_to_the_log() {
        let pod = r#"{"metadata": {"name": "p"}, "status": {"containerStatuses": [{"name": "c", "state": {"running": {}}}]}}"#;
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let kubeconfig = tempfile::NamedTempFile::new().unwrap();
        let mut args = crate::session::ConnectionArgs::default();
        args.kubeconfig = Some(kubeconfig.path().into());
        args.server = Some(format!("http://{}", listener.local_addr().unwrap()));
        let (sender, requests) = std::sync::mpsc::channel();
        std::thread::spawn(move || {
            for (code, body) in [(200, pod), (200, ""), (101, ""), (200, "")] {
                let (mut stream, _) = listener.accept().unwrap();
                let lines = BufReader::new(&stream).lines().map_while(Result::ok);
                sender.send(String::from_iter(lines.take_while(|line| !line.is_empty()))).unwrap();
                write!(stream, "HTTP/1.1 {code} \r\nConnection: close\r\n\r\n{body}").unwrap();
            }
        });
        let session = Session::open(&args).unwrap();
        let kind = crate::discovery::tests::some().0.remove(0);
        let pod = ResourceInfo { kind, object: serde_json::from_str(pod).unwrap() };
        to_pod(&session, &pod, "c", [true, false, true], true).await.unwrap();
        for path in ["/p", "/log?container=c ", "/attach?", "/log?container=c&follow=true"] {
            assert!(requests.try_recv().unwrap().contains(path), "{path}");
        }
    }

    #[test]
    fn only_a_remote_broken_pipe_falls_back_to_the_log() {
        let broken = || std::io::Error::from(std::io::ErrorKind::BrokenPipe);
        assert!(!falls_back(&broken().into()));
        assert!(falls_back(&tokio_tungstenite::tungstenite::Error::Io(broken()).into()));
    }

    #[test]
    fn keys_are_control_characters_or_plain_ones() {
        assert_eq!(parse_keys("ctrl-p,ctrl-[,q").unwrap(), [16, 27, b'q']);
        assert!(parse_keys("").unwrap().is_empty() && parse_keys("alt-x").is_err());
    }
}
