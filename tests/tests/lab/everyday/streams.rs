//! wlctl's verbs that stream to and from containers.

use std::io::{Read, Write};
use std::net::{Shutdown, TcpStream};
use std::process::Command;

use anyhow::{Context, Result, ensure};
use tempfile::TempDir;
use windlass_tests::lab::{Lab, TIMEOUT, binary, eventually, expect};
use windlass_tests::running::Running;

use super::BUSYBOX;

/// A namespace with the pod `box`, and a working directory.
struct Shell {
    namespace: &'static str,
    directory: TempDir,
}

impl Shell {
    /// Starts a pod that greets each line of its input, and echoes what it receives on port 7000.
    fn open(lab: &Lab, namespace: &'static str) -> Result<Self> {
        lab.namespace(namespace)?;
        let script = "nc -ll -p 7000 -e cat & while read name; do echo hello $name; done";
        lab.apply(
            namespace,
            &format!(
                "{{apiVersion: v1, kind: Pod, metadata: {{name: box, labels: {{app: box}}}}, spec: {{restartPolicy: Never, \
                 terminationGracePeriodSeconds: 1, containers: [{{name: c, image: '{BUSYBOX}', stdin: true, \
                 stdinOnce: true, command: [sh, -c, '{script}']}}]}}}}"
            ),
        )?;
        lab.kubectl(&format!("-n {namespace} wait pod/box --for=condition=Ready --timeout=180s"))?;
        Ok(Self { namespace, directory: tempfile::tempdir()? })
    }

    /// Builds a shell command in which `$wlctl` and `$kubectl` run those tools in the namespace.
    fn command(&self, line: &str) -> Result<Command> {
        let mut command = Command::new("sh");
        command
            .args(["-c", line])
            .current_dir(&self.directory)
            .env("KUBECONFIG", std::env::var("WINDLASS_TEST_KUBECONFIG")?);
        command.env("wlctl", format!("{} -n {}", binary("wlctl").display(), self.namespace));
        command.env("kubectl", format!("kubectl -n {}", self.namespace));
        Ok(command)
    }

    fn prints(&self, line: &str, expected: &str) -> Result<()> {
        let mut command = self.command("exec timeout 180 sh -c \"$line\"")?;
        let output = command.env("line", line).output()?;
        let printed = String::from_utf8_lossy(&output.stdout).replace('\r', "");
        expect(printed.trim(), expected)
            .with_context(|| format!("{line}\n{}", String::from_utf8_lossy(&output.stderr)))
    }
}

#[test]
fn input_ends_and_files_arrive_whole() -> Result<()> {
    let lab = Lab::open()?;
    let shell = Shell::open(&lab, "streams")?;
    shell.prints(
        "mkdir -p in/deep && head -c 3000000 /dev/urandom > in/big && echo small > 'in/deep/a b'",
        "",
    )?;
    for tool in ["$wlctl", "$kubectl"] {
        shell.prints(&format!("{tool} exec -i box -- cat < in/big | cmp - in/big && echo same"), "same")?;
        // No more than a pipe holds: containerd 1.6 never reports the end of a command that leaves more unread.
        shell.prints(
            &format!("head -c 4000 in/big | {tool} exec -i box -- sh -c 'echo early; exit 3'; echo $?"),
            "early\n3",
        )?;
    }
    // The size of the terminal arrives some time after the command has started.
    let sized = r#"stty rows 31 cols 97; $wlctl exec -it box -- sh -c "until stty size 2>&1 | grep 97; do sleep 0.1; done""#;
    shell.prints(&format!("mkfifo keys; script -qec '{sized}' /dev/null 0<> keys"), "31 97")?;

    shell.prints(
        "$wlctl cp in box:/tmp/copy && $wlctl cp streams/box:/tmp/copy out && diff -r in out && echo same",
        "same",
    )?;
    shell.prints("$wlctl cp 'in/deep/a b' box:/tmp && $wlctl cp 'box:/tmp/a b' . && cat 'a b'", "small")?;
    shell.prints(
        "$wlctl exec box -- ln -s /etc /tmp/copy/link && $wlctl cp box:/tmp/copy out && ls out",
        "big\ndeep",
    )?;
    shell.prints("$wlctl cp box:/none none; echo $?; ls none", "1")?;

    let debug = format!("$wlctl debug box -q --image={BUSYBOX} --target=c");
    shell.prints(&format!("{debug} --attach -- sh -c 'ps | grep -c \"[n]c -ll -p 7000 -e cat$\"'"), "1")?;
    shell.prints(
        "echo world | $wlctl attach -qi box -c c > /dev/null; $wlctl logs -f box -c c",
        "hello world",
    )?;
    lab.kubectl("delete namespace streams --wait=false").map(drop)
}

#[test]
fn ports_are_forwarded() -> Result<()> {
    let lab = Lab::open()?;
    let shell = Shell::open(&lab, "forwarded")?;
    lab.kubectl("-n forwarded expose pod box --port=80 --target-port=7000")?;
    let mut forward =
        Running::start(&mut shell.command("exec $wlctl port-forward service/box --address=127.0.0.1 :80")?)?;
    let line = forward.line()?;
    let address = line
        .strip_prefix("Forwarding from ")
        .and_then(|rest| rest.strip_suffix(" -> 7000"))
        .context(line.clone())?;
    let _idle = TcpStream::connect(address)?;
    let sent: Vec<u8> = (0..=250).cycle().take(100_000).collect();
    eventually("the pod to listen", || {
        let (mut connection, mut echo) = (TcpStream::connect(address)?, vec![0; sent.len()]);
        connection.set_read_timeout(Some(TIMEOUT))?;
        connection.write_all(&sent)?;
        connection.read_exact(&mut echo)?;
        connection.shutdown(Shutdown::Write)?;
        ensure!(echo == sent && connection.read(&mut echo)? == 0, "the echo differs");
        Ok(())
    })?;
    lab.kubectl("delete namespace forwarded --wait=false").map(drop)
}

#[test]
fn top_shows_what_kubectl_shows() -> Result<()> {
    let lab = Lab::open()?;
    Shell::open(&lab, "usage")?;

    // Usage changes between two commands, so both are repeated until they agree.
    for arguments in ["pod -n usage --containers --sum", "node worker1"] {
        eventually("metrics", || {
            let (from_wlctl, from_kubectl) =
                (lab.wlctl(&format!("top {arguments}"))?, lab.kubectl(&format!("top {arguments}"))?);
            ensure!(from_wlctl.contains("Mi"), "{from_wlctl}");
            expect(&from_wlctl, &from_kubectl)
        })?;
    }
    lab.kubectl("delete namespace usage --wait=false").map(drop)
}
