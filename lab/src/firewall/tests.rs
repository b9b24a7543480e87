//! The lab's bridge beside the real firewalld and iptables. `deploy/test` unpacks firewalld into `WINDLASS_TEST_FIREWALLS`.

use std::process::Command;

use wladm_host::command::run;

use super::*;

/// The namespace `node` is on the lab's bridge, and `other` on a bridge that is not the lab's.
const NETWORK: &str = "
    ip link set lo up; echo 1 >/proc/sys/net/ipv4/ip_forward
    attach() {
        ip link add $2 up type bridge; ip address add $3.1/24 dev $2
        ip netns add $1; ip link add $1 up master $2 type veth peer name eth0 netns $1
        ip -n $1 address add $3.2/24 dev eth0; ip -n $1 link set eth0 up; ip -n $1 route add default via $3.1
    }
    attach node wlbr0 10.9.8; attach other virbr0 10.9.7";
const START_DBUS: &str = r#"
    echo '<busconfig><listen>unix:path=/run/dbus/system_bus_socket</listen><policy context="default"><allow own="*"/>
        <allow send_destination="*"/><allow receive_sender="*"/></policy></busconfig>' >/run/bus.conf
    dbus-daemon --fork --config-file=/run/bus.conf"#;
const START_FIREWALLD: &str = "
    firewalld --nofork --nopid --log-target=console &>/run/firewalld.log & echo $! >/run/pid
    until firewall-cmd --state; do kill -0 $!; sleep 1; done";
const STOP_FIREWALLD: &str = "kill $(</run/pid); while [ -e /proc/$(</run/pid)/exe ]; do sleep 0.1; done";
const SETTINGS: &str = "firewall-cmd --list-all-zones; iptables -S; find /etc/firewalld -type f | sort";

#[test]
fn real_firewalls_pass_only_the_labs_bridge_and_only_while_it_is_open() -> Result<()> {
    if std::process::id() != 1 {
        return run_in_namespaces();
    }
    let lab = Lab::example();
    // Docker sets the policy.
    for script in [NETWORK, START_DBUS, START_FIREWALLD, "iptables -P FORWARD DROP"] {
        shell(script)?;
    }
    let before = shell(SETTINGS)?;
    assert!(!reaches("node", "10.9.8.1"));

    assert_eq!(open(&lab)?, [""; 0]);
    assert!(reaches("node", "10.9.8.1") && reaches("node", "10.9.7.2"));
    assert!(!reaches("other", "10.9.7.1"));

    let opened = shell(SETTINGS)?;
    shell("nft 'table inet own { chain forward { type filter hook forward priority 0; policy drop; }; }'")?;
    let warnings = open(&lab)?;
    assert_eq!(shell(SETTINGS)?, opened);
    shell(warnings[0].split('`').nth(3).unwrap())?;
    assert_eq!(open(&lab)?, [""; 0]);
    shell("nft delete table inet own")?;

    close(&lab)?;
    assert_eq!(shell(SETTINGS)?, before);
    assert!(!reaches("node", "10.9.8.1"));

    std::thread::spawn(move || keep_open(&lab));
    for change in [&format!("{STOP_FIREWALLD}{START_FIREWALLD}"), "firewall-cmd --reload"] {
        shell(&format!("{change}; iptables -w -F; iptables -w -P FORWARD DROP"))?;
        while !reaches("node", "10.9.7.2") {
            std::thread::sleep(Duration::from_millis(200));
        }
    }
    Ok(())
}

/// Runs the calling test again as the first process of a machine with its own network, /etc and /run.
fn run_in_namespaces() -> Result<()> {
    let state = tempfile::tempdir()?;
    let status = Command::new("unshare")
        .args(["--net", "--pid", "--kill-child", "--mount-proc"])
        .arg(concat!(env!("CARGO_MANIFEST_DIR"), "/../proxy/tests/host/installed.sh"))
        .arg(std::env::var("WINDLASS_TEST_FIREWALLS").expect("deploy/test sets this variable"))
        .args([state.path().join("host"), std::env::current_exe()?])
        .args(["--exact", std::thread::current().name().unwrap()])
        .env_remove("SUDO_UID")
        .status()?;
    assert!(status.success());
    Ok(())
}

fn shell(script: &str) -> Result<String> {
    run("bash", &["-ec", script])
}

/// A closed port counts as reached. firewalld rejects with "No route to host".
fn reaches(namespace: &str, address: &str) -> bool {
    let connected =
        shell(&format!("LC_ALL=C ip netns exec {namespace} bash -c ': </dev/tcp/{address}/5001'"));
    connected.err().is_none_or(|error| error.to_string().contains("Connection refused"))
}
