//! The generated files, also as the real containerd reads them: the system's, and `WINDLASS_TEST_CONTAINERD`'s.

use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::PathBuf;

use serde_json::{Value, json};
use tempfile::TempDir;

use super::installed::{self, Installed};
use super::*;
use crate::cluster::generations::CURRENT_DEFAULTS;
use crate::command;
use crate::config::containerd::Handler;
use crate::config::containerd::schema::Version;
use crate::toml::Toml;

const CRI: &str = "plugins/io.containerd.grpc.v1.cri";
const IMAGES: &str = "plugins/io.containerd.cri.v1.images";
const RUNTIME: &str = "plugins/io.containerd.cri.v1.runtime";

/// A real host of a new cluster, below a temporary directory.
struct Fixture {
    host: Host,
    installed: Installed,
    _root: TempDir,
}

impl Fixture {
    fn new(version: Version, config: &str) -> Self {
        let root = tempfile::tempdir().unwrap();
        let mut host = Host { supervisor: Supervisor::Systemd, ..Host::example(root.path()) };
        host.cluster.defaults = CURRENT_DEFAULTS;
        host.cluster.config = serde_yaml::from_str(config).unwrap();
        let installed = Installed {
            containerd: None,
            version,
            runtimes: Default::default(),
            may_protect_processes: true,
            has_cgroup_v2: true,
            has_selinux: false,
            has_container_policy: false,
            has_binary: |binary| !binary.contains("missing"),
        };
        Self { host, installed, _root: root }
    }

    /// One for each real containerd.
    fn real(config: &str) -> [Self; 2] {
        let newer = std::env::var_os("WINDLASS_TEST_CONTAINERD").expect("deploy/test sets this variable");
        [installed::find("containerd").unwrap(), PathBuf::from(newer).join("containerd")].map(|binary| {
            let mut fixture = Self::new(installed::version(&binary).unwrap(), config);
            fixture.installed.containerd = Some(binary);
            fixture
        })
    }

    /// Writes the files, and returns the notes.
    fn write(&self) -> Result<String> {
        write::write_config(&self.host, Containerd::HOST, &self.installed).map(|notes| notes.join("\n"))
    }

    fn read(&self, path: &str) -> String {
        files::read(&self.host.path(path)).unwrap()
    }

    fn put(&self, path: &str, text: &str) {
        files::write_public(&self.host.path(path), text).unwrap();
    }

    fn generated(&self) -> Toml {
        self.read(Containerd::HOST.config).parse().unwrap()
    }

    fn setting(&self, table: &str, path: &str) -> Value {
        self.generated().get(&format!("{table}/{path}")).cloned().unwrap_or_default()
    }

    fn dump(&self) -> Toml {
        let (binary, config) =
            (self.installed.containerd.as_ref().unwrap(), self.host.path(Containerd::HOST.config));
        let arguments = ["--config", config.to_str().unwrap(), "config", "dump"];
        command::run(binary.to_str().unwrap(), &arguments).unwrap().parse().unwrap()
    }

    fn discover_nvidia(&mut self) {
        let handler =
            Handler { binary: Some("/usr/bin/nvidia-container-runtime".to_owned()), ..Handler::default() };
        self.installed.runtimes.insert("nvidia".to_owned(), handler);
    }
}

#[test]
fn the_real_containerd_runs_with_every_generated_setting() {
    let config = r#"
registries: {docker.io: {username: u, password: 'p"'}}
containerd:
  defaultRuntime: nvidia
  snapshotter: native
  runtimes: {kata: {type: io.containerd.kata.v2, options: {ConfigPath: /etc/kata.toml}}}
  settings: |
    [plugins."io.containerd.grpc.v1.cri"]
    max_concurrent_downloads = 7
    stream_idle_timeout = "1h"
    [plugins."io.containerd.cri.v1.runtime"]
    max_container_log_line_size = 99
"#;
    for mut fixture in Fixture::real(config) {
        fixture.discover_nvidia();
        assert_eq!(fixture.write().unwrap(), "");
        let dump = fixture.dump();
        let has_password = fixture.installed.version < (2, 4);
        for (key, value) in &fixture.generated().0 {
            assert_eq!(dump.0.get(key), Some(value), "{key:?} in {:?}", fixture.installed.version);
        }
        let [images, runtime, snapshotter] = match fixture.installed.version {
            (1, _) => [CRI, CRI, "containerd/snapshotter"],
            _ => [IMAGES, RUNTIME, "snapshotter"],
        };
        for (table, path, expected) in [
            (images, snapshotter, json!("native")),
            (images, "max_concurrent_downloads", json!(7)),
            (CRI, "stream_idle_timeout", json!("1h")),
            (runtime, "max_container_log_line_size", json!(99)),
            (runtime, "cni/conf_dir", json!("/etc/cni/net.d")),
            (runtime, "containerd/default_runtime_name", json!("nvidia")),
            (runtime, "containerd/runtimes/nvidia/options/SystemdCgroup", json!(true)),
            (runtime, "containerd/runtimes/kata/options/ConfigPath", json!("/etc/kata.toml")),
        ] {
            assert_eq!(dump.get(&format!("{table}/{path}")), Some(&expected), "{table}/{path}");
        }
        let password = dump.get(&format!("{images}/registry/configs/registry-1.docker.io/auth/password"));
        assert_eq!(password.and_then(Value::as_str), has_password.then_some("p\""));
        let pulls_locally = dump.get(&format!("{IMAGES}/use_local_image_pull")) == Some(&json!(true));
        assert_eq!(pulls_locally, fixture.installed.version >= (2, 1));
        assert_eq!(Vec::from_iter(usable_handlers(&fixture.host).unwrap()), ["kata", "nvidia"]);
    }
}

#[test]
fn the_real_containerd_finds_misspelled_and_mistyped_settings() {
    for fixture in Fixture::real("containerd: {settings: 'plugins.cri.enable_selinx = true'}") {
        let notes = fixture.write().unwrap();
        assert!(notes.contains("ignores these settings") && notes.ends_with("enable_selinx."), "{notes}");
        let before = fixture.generated();
        fixture.put("/etc/windlass/containerd.d/a.toml", "plugins.cri.max_concurrent_downloads = 'many'");
        fixture.write().unwrap_err();
        assert_eq!(fixture.generated(), before);
    }
}

#[test]
fn each_version_gets_the_keys_that_it_has() {
    let plugins = cni::bin_directory(&Fixture::new((1, 6), "{}").host);
    let nri = json!("/run/windlass/nri/nri.sock");
    for (version, format, table, bin, cdi, socket) in [
        ((1, 6), 2, CRI, ("bin_dir", json!(plugins)), json!(null), json!(null)),
        ((1, 7), 2, CRI, ("bin_dir", json!(plugins)), json!(true), nri.clone()),
        ((2, 0), 3, RUNTIME, ("bin_dir", json!(plugins)), json!(null), nri.clone()),
        ((2, 1), 3, RUNTIME, ("bin_dirs", json!([plugins])), json!(null), nri.clone()),
    ] {
        let fixture = Fixture::new(version, "{}");
        fixture.write().unwrap();
        assert_eq!(fixture.generated().get("version"), Some(&json!(format)));
        assert_eq!(fixture.setting(table, &format!("cni/{}", bin.0)), bin.1);
        assert_eq!(fixture.setting(table, "enable_cdi"), cdi);
        assert_eq!(fixture.setting("plugins/io.containerd.nri.v1.nri", "socket_path"), socket);
    }
    for (line, version) in [
        ("containerd github.com/containerd/containerd 1.6.20~ds1 1.6.20~ds1-1+deb12u3", (1, 6)),
        ("containerd containerd.io v2.1.4 75cb2b7193e4e490e9fbdc236c0e811ccaba3376", (2, 1)),
    ] {
        assert_eq!(installed::parse_version(line), Some(version));
    }
}

#[test]
fn a_handler_without_its_binary_is_not_offered_and_cannot_be_the_default() {
    let mut fixture =
        Fixture::new((2, 1), "containerd: {discoverRuntimes: false, runtimes: {a: {type: io.missing.v1}}}");
    fixture.discover_nvidia();
    assert!(fixture.write().unwrap().contains("needs containerd-shim-missing-v1"));
    assert!(usable_handlers(&fixture.host).unwrap().is_empty());
    fixture.host.cluster.config.containerd.default_runtime = Some("a".to_owned());
    assert!(
        format!("{:#}", fixture.write().unwrap_err()).contains("default runtime a is not installed on cp1")
    );
}

#[test]
fn nvidias_import_and_an_edit_outlive_the_next_writes_and_a_newer_containerd() {
    let mut fixture = Fixture::new((1, 7), "{}");
    fixture.write().unwrap();
    // As nvidia-ctk: no comments, an import, and a drop-in with a copy of the whole CRI section.
    let mut edited = fixture.generated();
    let mut theirs = edited.clone();
    theirs.0.retain(|key, _| matches!(&*key[0], "plugins" | "version"));
    let handler =
        json!({ "runtime_type": "io.containerd.runc.v2", "options": { "BinaryName": "/usr/bin/n" } });
    theirs.set(&format!("{CRI}/containerd/runtimes/nvidia"), handler);
    fixture.put("/etc/containerd/conf.d/99-nvidia.toml", &theirs.to_string());
    edited.set("imports", ["/etc/containerd/conf.d/*.toml"]);
    edited.set("debug/level", "debug");
    edited.set("root", "/elsewhere");
    edited.0.remove(&crate::toml::key("state"));
    fixture.put(Containerd::HOST.config, &edited.to_string());

    let notes = fixture.write().unwrap();
    for expected in ["99-edits.toml: debug.level,imports.", "edit of root is not kept", "are back: state."] {
        assert!(notes.contains(expected), "{notes}");
    }
    assert_eq!(fixture.read("/etc/windlass/edited/containerd.toml"), edited.to_string());
    fixture.installed.version = (2, 1);
    assert_eq!(fixture.write().unwrap(), "");
    assert_eq!(fixture.setting(RUNTIME, "containerd/runtimes/nvidia/options/BinaryName"), "/usr/bin/n");
    assert_eq!(fixture.setting(RUNTIME, "containerd/runtimes/nvidia/options/SystemdCgroup"), true);
    assert_eq!(fixture.setting(IMAGES, "pinned_images/sandbox"), PAUSE_IMAGE);
    assert_eq!(fixture.setting("debug", "level"), "debug");
    assert_eq!(fixture.generated().get("imports"), None);

    fixture.host.cluster.config.containerd = serde_yaml::from_str("settings: debug.level = 'info'").unwrap();
    assert!(
        fixture
            .write()
            .unwrap()
            .starts_with("debug.level in /etc/windlass/containerd.d/99-edits.toml has no")
    );
    assert_eq!(fixture.setting("debug", "level"), "info");
}

#[test]
fn a_drop_ins_copy_of_a_password_yields_to_the_clusters_and_is_reported_while_public() {
    let fixture = Fixture::new((1, 7), "registries: {r: {username: u, password: new}}");
    let path = "/etc/windlass/containerd.d/copy.toml";
    fixture.put(path, "plugins.cri.registry.configs.r.auth = {username = 'u', password = 'old'}");
    let notes = fixture.write().unwrap();
    assert_eq!(fixture.setting(CRI, "registry/configs/r/auth/password"), "new");
    assert!(notes.contains("has no effect") && notes.contains(&format!("chmod 600 {path}")), "{notes}");
    std::fs::set_permissions(fixture.host.path(path), PermissionsExt::from_mode(0o600)).unwrap();
    assert!(!fixture.write().unwrap().contains("chmod"));
}

#[test]
fn the_file_of_release_0_2_is_no_edit_but_an_addition_to_it_is() {
    let earlier = |plugins: &str| {
        format!(
            r#"version = 2
root = "/var/lib/windlass/containerd"
state = "/run/windlass/containerd"
[grpc]
  address = "/run/windlass/containerd/containerd.sock"
[plugins."io.containerd.grpc.v1.cri"]
  sandbox_image = "windlass.local/pause:1"
  restrict_oom_score_adj = false
[plugins."io.containerd.grpc.v1.cri".cni]
  bin_dir = "{plugins}"
  conf_dir = "/etc/cni/net.d"
[plugins."io.containerd.grpc.v1.cri".containerd.runtimes.runc]
  runtime_type = "io.containerd.runc.v2"
[plugins."io.containerd.grpc.v1.cri".containerd.runtimes.runc.options]
  SystemdCgroup = true
[plugins."io.containerd.grpc.v1.cri".registry]
  config_path = "/etc/windlass/registries"
"#
        )
    };
    for (addition, is_edited) in [("", false), ("[debug]\nlevel = 'debug'\n", true)] {
        let mut fixture = Fixture::new((1, 6), "{}");
        fixture.host.cluster.defaults = 0;
        let text = earlier(cni::bin_directory(&fixture.host)) + addition;
        fixture.put(Containerd::HOST.config, &text);
        assert_eq!(fixture.write().unwrap().is_empty(), !is_edited);
        assert_eq!(fixture.generated(), text.parse().unwrap());
    }
}

#[test]
fn a_damaged_file_is_saved_and_a_damaged_drop_in_is_named() {
    let fixture = Fixture::new((1, 6), "{}");
    fixture.put(Containerd::HOST.config, "[debug");
    assert!(fixture.write().unwrap().contains("No edit is kept: invalid TOML in line 1"));
    assert_eq!(fixture.read("/etc/windlass/edited/containerd.toml"), "[debug");
    fixture.put("/etc/windlass/containerd.d/a.toml", "imports = ['../containerd.d/*.toml']");
    assert_eq!(fixture.write().unwrap(), "");
    fixture.put("/etc/windlass/containerd.d/b.toml", "\n[debug");
    assert!(format!("{:#}", fixture.write().unwrap_err()).contains("b.toml: invalid TOML in line 2"));
}

#[test]
fn selinux_labels_are_on_in_new_clusters_that_have_the_policy() {
    for (defaults, has_policy, expected) in
        [(CURRENT_DEFAULTS, true, true), (CURRENT_DEFAULTS, false, false), (0, true, false)]
    {
        let mut fixture = Fixture::new((1, 7), "{}");
        fixture.host.cluster.defaults = defaults;
        (fixture.installed.has_selinux, fixture.installed.has_container_policy) = (true, has_policy);
        assert_eq!(fixture.write().unwrap().contains("run unlabelled"), !expected);
        assert_eq!(fixture.setting(CRI, "enable_selinux") == true, expected);
    }
}

#[test]
fn the_pod_networks_link_moves_with_the_cni_directory() {
    let mut fixture = Fixture::new((1, 6), "{}");
    fixture.host.cluster.defaults = 1;
    let [shared, private] =
        [cni::SHARED, cni::PRIVATE].map(|one| fixture.host.path(one).join("10-windlass.conflist"));
    process::AtomicFile::new(&shared).create_directories(0o777).symlink(Path::new("/run/target")).unwrap();
    fixture.write().unwrap();
    assert!(shared.is_symlink() && !private.is_symlink());
    fixture.host.cluster.config.containerd.shared_cni_directory = Some(false);
    fixture.write().unwrap();
    assert!(!shared.is_symlink() && private.read_link().unwrap() == Path::new("/run/target"));
    let proxy = services::component(&fixture.host, crate::config::Component::Proxy);
    assert!(proxy.arguments.contains(&"--cni-conf-dir=/etc/windlass/cni".to_owned()));
}

#[test]
fn only_a_file_that_precedes_the_setup_keeps_a_host_from_the_usual_cni_directories() {
    let (clean, mut used) = (Fixture::new((1, 6), "{}"), Fixture::new((1, 6), "{}"));
    clean.write().unwrap();
    for (fixture, expected) in [(&clean, cni::SHARED), (&used, cni::PRIVATE)] {
        fixture.put("/etc/cni/net.d/00-multus.conf", "{}");
        for _apply in 0..2 {
            fixture.write().unwrap();
            assert_eq!(fixture.setting(CRI, "cni/conf_dir"), expected);
        }
        assert_eq!(fixture.host.path("/opt/cni/bin/ptp").exists(), expected == cni::SHARED);
    }
    assert_eq!(clean.setting(CRI, "cni/bin_dir"), "/opt/cni/bin");

    used.put("/etc/windlass/cni/10-windlass.conflist", r#"{"type": "chained"}"#);
    used.host.cluster.config.containerd.shared_cni_directory = Some(true);
    used.write().unwrap();
    assert!(cni::has_plugin(&used.host, "chained") && !used.host.path(cni::PRIVATE).exists());
}

#[test]
fn a_lab_has_a_real_hosts_paths_unless_an_earlier_release_made_the_node() {
    let mut fixture = Fixture::new((1, 6), "{}");
    fixture.host.supervisor = Supervisor::Lab;
    let socket = |fixture: &Fixture| Containerd::on(&fixture.host).unwrap().socket;
    assert_eq!(socket(&fixture), Containerd::HOST.socket);
    fixture.put("/var/lib/containerd/io.containerd.grpc.v1.cri/sandboxes", "");
    assert_eq!(socket(&fixture), Containerd::LAB.socket);
}

#[test]
fn containerd_2_3_gets_version_4_and_an_earlier_one_gets_those_settings_back() {
    const SERVER: &str = "plugins/io.containerd.server.v1";
    let mut fixture = Fixture::new((2, 3), "{}");
    fixture.put(
        "/etc/windlass/containerd.d/a.toml",
        "grpc = {gid = 5, tcp_address = '127.0.0.1:1', max_recv_message_size = 9}\ndebug = {level = 'warn', address = '/d'}\n\
         plugins.'io.containerd.server.v1.metrics'.address = '127.0.0.1:2'",
    );
    assert_eq!(fixture.write().unwrap(), "");
    let (generated, socket) = (fixture.generated(), Containerd::HOST.socket);
    assert!(!generated.0.keys().any(|key| ["grpc", "ttrpc", "metrics"].contains(&&*key[0])));
    for (path, expected) in [
        ("version".to_owned(), json!(4)),
        ("debug/level".to_owned(), json!("warn")),
        (format!("{SERVER}.grpc/address"), json!(socket)),
        (format!("{SERVER}.ttrpc/address"), json!(format!("{socket}.ttrpc"))),
        (format!("{SERVER}.ttrpc/gid"), json!(5)),
        (format!("{SERVER}.grpc-tcp/address"), json!("127.0.0.1:1")),
        (format!("{SERVER}.grpc-tcp/max_recv_message_size"), json!(9)),
        (format!("{SERVER}.debug/address"), json!("/d")),
        (format!("{SERVER}.metrics/address"), json!("127.0.0.1:2")),
    ] {
        assert_eq!(generated.get(&path), Some(&expected), "{path}");
    }
    fixture.installed.version = (2, 2);
    assert_eq!(fixture.write().unwrap(), "");
    assert_eq!(fixture.generated().get("version"), Some(&json!(3)));
    assert_eq!(fixture.setting("metrics", "address"), "127.0.0.1:2");
}

#[test]
fn from_2_4_on_a_password_is_a_header_for_its_own_host_alone() {
    let mut fixture = Fixture::new(
        (2, 3),
        "registries: {r: {username: u, password: p, mirrors: ['https://m', 'https://open']}, m: {username: v, password: q}}",
    );
    let path = "/etc/windlass/registries/r/hosts.toml";
    for (version, is_header) in [((2, 3), false), ((2, 4), true), ((2, 1), false)] {
        fixture.installed.version = version;
        assert_eq!(fixture.write().unwrap(), "");
        assert_eq!(fixture.setting(IMAGES, "registry/configs/r/auth/password") == "p", !is_header);
        let mut headers = fixture.read(path).parse::<Toml>().unwrap();
        headers.0.retain(|key, _| key.contains(&"header".to_owned()));
        let expected =
            "header.Authorization = 'Basic dTpw'\nhost.'https://m'.header.Authorization = 'Basic djpx'";
        assert_eq!(headers, if is_header { expected.parse().unwrap() } else { Toml::default() });
        assert_eq!(fixture.host.path(path).metadata().unwrap().mode() & 0o777, 0o600);
    }
}

#[test]
fn registries_reach_containerd_and_leave_with_the_configuration() {
    let mut fixture = Fixture::new(
        (1, 6),
        "registries: {_default: {mirrors: ['https://m:5000/v2/hub', 'http://n/api/docker', 'http://o/v2/']},
            'm:5000': {ca: CA, cert: CERT, key: KEY, skipVerify: true}, docker.io: {}, n: {plainHTTP: true}}",
    );
    let path = |name: &str, file: &str| format!("/etc/windlass/registries/{name}/{file}");
    fixture.put(&path("by-hand", "hosts.toml"), "");
    assert_eq!(fixture.write().unwrap(), "");
    let hosts = |name: &str| fixture.read(&path(name, "hosts.toml")).parse::<Toml>().unwrap();
    let tls = format!(
        "ca = '{}'\nclient = [['{}', '{}']]\nskip_verify = true",
        path("m:5000", "ca.crt"),
        path("m:5000", "client.cert"),
        path("m:5000", "client.key")
    );
    let pull = "capabilities = ['pull', 'resolve']";
    let mirrors = format!(
        "[host.'https://m:5000/v2/hub']\n{pull}\noverride_path = true\n{tls}\n\
         [host.'http://n/api/docker']\n{pull}\n[host.'http://o/v2/']\n{pull}"
    );
    for (name, expected) in [
        ("_default", mirrors),
        ("m:5000", format!("server = 'https://m:5000'\n{tls}")),
        ("docker.io", "server = 'https://registry-1.docker.io'".to_owned()),
        ("n", "server = 'http://n'".to_owned()),
    ] {
        assert_eq!(hosts(name), expected.parse().unwrap(), "{name}");
    }
    assert_eq!(fixture.read(&path("m:5000", "client.key")), "KEY");

    let edited = fixture.read(&path("n", "hosts.toml")) + "# mine\n";
    fixture.put(&path("n", "hosts.toml"), &edited);
    fixture.host.cluster.config.registries.clear();
    assert_eq!(fixture.write().unwrap().lines().count(), 1);
    assert_eq!(fixture.read("/etc/windlass/edited/n.hosts.toml"), edited);
    let left = std::fs::read_dir(fixture.host.path(Containerd::HOST.registries)).unwrap();
    assert_eq!(Vec::from_iter(left.map(|entry| entry.unwrap().file_name())), ["by-hand"]);
}

#[test]
fn image_names_are_completed_as_the_runtime_does() {
    for (name, expected) in [
        ("web", "docker.io/library/web:latest"),
        ("team/web:1", "docker.io/team/web:1"),
        ("docker.io/web:1", "docker.io/library/web:1"),
        ("localhost:5000/web", "localhost:5000/web:latest"),
    ] {
        assert_eq!(images::qualified(name), expected);
    }
}

#[test]
fn validation_rejects_what_would_stop_containerd_and_writes_nothing() {
    let proxied =
        "{snapshotter: stargz, settings: 'proxy_plugins.stargz = {type = \"snapshot\", address = \"/s\"}'}";
    for (section, error) in [
        ("{defaultRuntime: nvidia}", Some("the default runtime nvidia is not installed")),
        ("{settings: 'oom_score = \"x\"'}", Some("config dump")),
        ("{snapshotter: overlay}", Some("no snapshotter overlay")),
        ("{snapshotter: native}", None),
        (proxied, None),
    ] {
        for fixture in Fixture::real(&format!("containerd: {section}")) {
            let result = write::checked_plan(&fixture.host, Containerd::HOST, &fixture.installed).map(drop);
            match (result.map_err(|error| format!("{error:#}")), error) {
                (Err(found), Some(expected)) => assert!(found.contains(expected), "{found}"),
                (result, _) => assert!(result.is_ok() && error.is_none(), "{section}: {result:?}"),
            }
            assert!(!fixture.host.path("/etc").exists());
        }
    }
}

#[test]
fn gvisor_gets_the_kubelets_cgroup_driver_from_a_file_that_keeps_its_edits() {
    let config = "containerd: {runtimes: {
        runsc: {type: io.containerd.runsc.v1}, own: {type: io.containerd.runsc.v1, options: {ConfigPath: /own.toml}}}}";
    let (mut fixture, path) = (Fixture::new((1, 6), config), "/etc/windlass/runsc.toml");
    assert_eq!(fixture.write().unwrap(), "");
    assert_eq!(fixture.setting(CRI, "containerd/runtimes/runsc/options/ConfigPath"), path);
    assert_eq!(fixture.setting(CRI, "containerd/runtimes/own/options/ConfigPath"), "/own.toml");
    assert!(fixture.read(path).contains("systemd-cgroup = \"true\""));
    fixture.put(path, "# edited");
    fixture.write().unwrap();
    assert_eq!(fixture.read(path), "# edited");

    fixture.installed.has_cgroup_v2 = false;
    assert!(fixture.write().unwrap().contains("runsc needs cgroup v2"));
    assert_eq!(fixture.setting(CRI, "containerd/runtimes/runsc/options/ConfigPath"), Value::Null);
}

#[test]
fn a_reset_removes_only_the_plugin_links_that_wladm_made() {
    let fixture = Fixture::new((1, 6), "{}");
    let directory = fixture.host.path(cni::THIRD_PARTY_PLUGINS);
    fixture.put("/opt/cni/bin/multus", "");
    let packaged = Path::new(cni::plugin_directory().unwrap());
    std::os::unix::fs::symlink(packaged.join("bridge"), directory.join("bridge")).unwrap();
    fixture.write().unwrap();
    std::fs::remove_file(directory.join("loopback")).unwrap();
    fixture.put("/opt/cni/bin/loopback", "an installer's");

    cni::remove_plugin_links(&fixture.host).unwrap();
    let mut left = Vec::from_iter(directory.read_dir().unwrap().map(|entry| entry.unwrap().file_name()));
    left.sort();
    assert_eq!(left, ["bridge", "loopback", "multus"]);
}
