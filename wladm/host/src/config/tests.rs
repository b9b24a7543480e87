//! Reading and validating configurations.

use super::*;
use crate::files;

fn parse(fields: &str) -> Result<ClusterConfig> {
    ClusterConfig::parse(&format!("apiVersion: wladm/v1\nkind: ClusterConfig\n{fields}"), Path::new(""))
}

#[test]
fn the_documented_example_loads_and_survives_a_round_trip() {
    let page = include_str!("../../../../docs/install/configuration.md");
    let example = page.split("```yaml\n").nth(1).unwrap().split("```").next().unwrap();
    let directory = tempfile::tempdir().unwrap();
    let ca = crate::pki::Ca::create("registry").unwrap().public;
    files::write_public(&directory.path().join("registry-ca.crt"), &ca).unwrap();
    let config = ClusterConfig::parse(example, directory.path()).unwrap();
    assert_eq!(config.registries["registry.example.com"].ca, Some(ca));
    assert_eq!(ClusterConfig::parse(&config.to_yaml().unwrap(), Path::new("")).unwrap(), config);
    let windows = format!("\u{feff}{}", example.replace('\n', "\r\n"));
    assert_eq!(ClusterConfig::parse(&windows, directory.path()).unwrap(), config);
}

#[test]
fn the_schedulers_file_becomes_part_of_the_configuration() {
    let directory = tempfile::tempdir().unwrap();
    let load = |text: &str| {
        files::write_public(&directory.path().join("s.yaml"), text).unwrap();
        ClusterConfig::parse(
            "apiVersion: wladm/v1\nkind: ClusterConfig\nschedulerConfigFile: s.yaml",
            directory.path(),
        )
    };
    let config = load("\u{feff}parallelism: 4\r\n").unwrap();
    assert_eq!(config, parse("schedulerConfig: {parallelism: 4}").unwrap());
    assert_eq!(ClusterConfig::parse(&config.to_yaml().unwrap(), Path::new("")).unwrap(), config);
    for text in ["", "a: 1\na: 2", "a: 1\n---\nb: 2"] {
        assert!(format!("{:#}", load(text).unwrap_err()).starts_with("schedulerConfigFile"), "{text}");
    }
}

#[test]
fn service_addresses_count_from_the_network_in_both_families() {
    let addresses =
        |config: ClusterConfig| [config.api_service_address(), config.dns_address()].map(|a| a.to_string());
    assert_eq!(addresses(parse("").unwrap()), ["10.96.0.1", "10.96.0.10"]);
    let six = parse("podRanges: ['fd00:1::/56']\nserviceRanges: ['fd00:2::/112']").unwrap();
    assert_eq!(addresses(six), ["fd00:2::1", "fd00:2::a"]);
}

#[test]
fn a_mistake_is_named() {
    for (fields, expected) in [
        ("podRange: [10.1.0.0/16]", "unknown field `podRange`"),
        ("name: a\nname: b", "duplicate"),
        ("schedulerConfig: scheduler.yaml", "schedulerConfigFile takes a path"),
        ("schedulerConfig: {}\nschedulerConfigFile: a", "not both"),
        ("schedulerConfig: {}\nextraFlags: {scheduler: [--config=a]}", "would replace schedulerConfig"),
        ("schedulerConfig: {clientConnection: {kubeconfig: a}}", "clientConnection.kubeconfig: remove it"),
        ("schedulerConfig: {extenders: [{tlsConfig: {keyData: YQ==}}]}", "extenders[0].tlsConfig.keyData"),
        ("podRanges: [10.1.0.0]", "podRanges"),
        ("podRanges: []", "one CIDR"),
        ("podRanges: [10.1.0.1/16]", "write 10.1.0.0/16"),
        ("podRanges: [10.96.0.0/12]", "overlaps serviceRanges"),
        ("podRanges: [10.1.0.0/16, 'fd00::/56']", "same IP families"),
        ("serviceRanges: [10.1.0.0/30]", "too small"),
        ("virtualIP: 10.244.0.9", "virtualIP"),
        ("virtualIP: 'fe80::10'", "not a global or unique local"),
        ("virtualIP: '::ffff:192.0.2.10'", "not a global or unique local"),
        ("podMTU: 500", "between 576 and 65535"),
        ("podMTU: 1200\npodRanges: ['fd00:1::/56']\nserviceRanges: ['fd00:2::/112']", "between 1280"),
        ("podMTU: 1400\ndisable: [pod-network]", "podMTU has no effect"),
        ("podMTU: 1400\nextraFlags: {proxy: [--pod-mtu=1300]}", "not both"),
        ("backup: {consistentCopies: maybe}", "backup.consistentCopies"),
        ("extraSANs: ['https://a']", "extraSANs"),
        ("disable: [traefik]", "unknown variant `traefik`"),
        ("extraFlags: {kubelet: [max-pods=3]}", "--name=value"),
        ("extraFlags: {store: [--data-dir=/mnt]}", "its own --data-dir"),
        ("extraFlags: {apiserver: ['--etcd-servers-overrides=/events#https://a']}", "only one store"),
        ("extraFlags: {apiserver: [--enable-admission-plugins=AlwaysPullImages]}", "NodeRestriction"),
        ("registries: {'../x': {}}", "HOST:PORT"),
        ("registries: {a.b: {mirrors: [m.b]}}", "http://"),
        ("registries: {a.b: {username: u}}", "go together"),
        ("registries: {a.b: {ca: text}}", "no certificate"),
        ("registries: {'*': {}}", "_default stands for"),
        ("registries: {_default: {username: u, password: p}}", "under the host"),
        ("registries: {a.b: {mirrors: ['https://u:p@m']}}", "ignores credentials"),
        ("registries: {a.b: {plainHTTP: true, skipVerify: true}}", "no effect with plainHTTP"),
        ("registries: {a.b: {cert: c}}", "cert and key go together"),
        ("registries: {a.b: {cert: c, key: k}}", "registries.a.b: cert and key"),
        ("proxy: {https: 'proxy:3128'}", "proxy.https is not a URL"),
        ("proxy: {https: 'http://p', noProxy: ['a,b']}", "not one host"),
        ("proxy: {noProxy: [a]}", "no effect"),
        ("containerd: {cdi: true}\ncontainerRuntimeEndpoint: unix:///a", "containerd has no effect"),
        ("containerd: {runtimes: {Kata: {type: a.b}}}", "DNS label"),
        ("containerd: {runtimes: {kata: {}}}", "runtimes.kata: give binary or type"),
        ("containerd: {runtimes: {kata: {type: kata}}}", "names a shim"),
        ("containerd: {runtimes: {kata: {type: io.containerd.kata.v2, binary: b}}}", "binary has no effect"),
        ("containerd: {settings: 'a = '}", "invalid TOML in line 1"),
        ("containerd: {settings: 'root = \"/a\"'}", "wladm sets root itself"),
        ("containerd: {hosts: {a: {settings: 'plugins.cri.cni.bin_dir = \"/a\"'}}}", "hosts.a: wladm sets"),
        ("containerd: {hosts: {'*-gpu': {}}}", "prefix followed by *"),
        ("containerd: {hosts: {a: {hosts: {b: {}}}}}", "hosts of its own"),
        ("podNetwork: wireguard\ndisable: [proxy]", "podNetwork has no effect"),
        ("podNetwork: wireguard\nextraFlags: {proxy: [--pod-network=vxlan]}", "not both"),
        ("extraFlags: {proxy: [--pod-network=wireguard]}", "write `podNetwork: wireguard`"),
        ("containerd: {sharedCNIDirectory: false}\ndisable: [pod-network]", "cannot be false"),
        ("backup:\n\tkeep: 1", "spaces, not tabs"),
        ("backup:\n\u{a0}\u{a0}keep: 1", "no-break spaces"),
        ("name:\u{a0}a", "no-break spaces"),
        ("---\nname: a", "2 YAML documents"),
        ("certificateLifetime: 5s", "between 1m"),
        ("cloudProvider: aws", "expected `external`"),
        ("cloudProvider: external\nloadBalancerRange: 10.0.0.0/24", "no effect"),
        ("nodeLoadBalancer: true\nloadBalancerRange: 10.0.0.0/24", "not both"),
        ("acme: {directory: 'http://ca.test/'}", "acme: directory must be"),
        ("acme: {directory: 'https://ca.test/'}", "acceptTermsOfService"),
        ("acme: {directory: 'https://ca.test/', acceptTermsOfService: true, email: me}", "acme: email"),
        ("acme: {directory: 'https://ca.test/', acceptTermsOfService: true, ca: x}", "acme: ca"),
        ("ingress: {networkPolicyAliases: [{namespace: a.b}]}", "name of a namespace"),
        ("ingress: {networkPolicyAliases: [{namespace: a, labels: {a: 'b,c'}}]}", "valid label"),
        ("ingress: {networkPolicyAliases: [{namespace: a}], networkPolicyIdentity: false}", "no effect"),
        ("ingress: {networkPolicyIdentity: true}\ndisable: [pod-network]", "built-in pod network"),
        (
            "acme: {directory: 'https://ca.test/', acceptTermsOfService: true, defaultCertificate: ['*.a']}",
            "entry in zones",
        ),
        ("ingress: {nodes: [Edge_1]}", "not a node name"),
        ("ingress: {nodes: [edge]}\ndisable: [ingress]", "no effect"),
        ("acme: {directory: 'https://ca.test/', acceptTermsOfService: true}\ndisable: [ingress]", "needs"),
        ("profile: cis", "expected `default` or `hardened`"),
        ("backup: {keep: 0}", "backup.keep"),
    ] {
        let error = format!("{:#}", parse(fields).unwrap_err());
        assert!(error.contains(expected), "{fields}: {error}");
    }
    let newer =
        ClusterConfig::parse("apiVersion: wladm/v2\nkind: ClusterConfig\nnew: 1", Path::new("")).unwrap_err();
    assert!(newer.to_string().contains("this wladm reads `apiVersion: wladm/v1`"), "{newer}");
}

#[test]
fn only_a_hardened_cluster_stores_its_profile_and_a_running_one_may_change_it() {
    let (usual, hardened) = (parse("profile: default").unwrap(), parse("profile: hardened").unwrap());
    assert!(!usual.to_yaml().unwrap().contains("profile"), "an earlier wladm would reject the field");
    assert!(ClusterConfig::parse(&hardened.to_yaml().unwrap(), Path::new("")).unwrap().is_hardened());
    hardened.validate_change(&usual).and(usual.validate_change(&hardened)).unwrap();
}

#[test]
fn ranges_and_encryption_are_fixed_once_a_cluster_runs() {
    let running = ClusterConfig::default();
    parse("extraSANs: [api.example.com]\ndisable: [dns]\npodNetwork: wireguard")
        .unwrap()
        .validate_change(&running)
        .unwrap();
    for fields in ["podRanges: [10.1.0.0/16]", "disable: [secrets-encryption]"] {
        assert!(parse(fields).unwrap().validate_change(&running).is_err(), "{fields}");
    }
}

#[test]
fn a_file_is_read_as_a_manifest_would_be() {
    let directory = tempfile::tempdir().unwrap();
    let load = |bytes: &[u8]| {
        files::write_public(&directory.path().join("c.yaml"), bytes).unwrap();
        super::default_ranges::ConfigFile::load(&directory.path().join("c.yaml")).map(|file| file.config)
    };
    let text = "apiVersion: wladm/v1\nkind: ClusterConfig\ntaintControlPlanes: true\n";
    for bytes in [
        format!("\u{feff}{text}").encode_utf16().flat_map(u16::to_le_bytes).collect(),
        format!("# a\n---\n{text}---\n").into_bytes(),
        text.replace("true", "yes\nbackup: null").into_bytes(),
    ] {
        assert_eq!(
            load(&bytes).unwrap(),
            ClusterConfig { taint_control_planes: true, ..ClusterConfig::default() }
        );
    }
    let fenced = load(format!("```yaml\n{text}```\n").as_bytes()).unwrap_err();
    assert!(format!("{fenced:#}").ends_with("(remove the Markdown fence)"), "{fenced:#}");
    let registries = parse("registries: {a.b: {username: no, password: 0123}}").unwrap().registries;
    assert_eq!(registries["a.b"].password.as_deref(), Some("0123"));
}

#[test]
fn days_are_stored_as_hours() {
    let config = parse("certificateLifetime: 90d\nbackup: {interval: 1d12h, nodeTimeout: 1h 30m}").unwrap();
    let stored = serde_json::to_value(&config).unwrap();
    let durations =
        [&stored["certificateLifetime"], &stored["backup"]["interval"], &stored["backup"]["nodeTimeout"]];
    assert_eq!(durations, ["2160h", "36h", "1h 30m"]);
    assert_eq!(serde_json::from_value::<ClusterConfig>(stored).unwrap(), config);

    let error = parse("backup:\n  interval: 1mo").unwrap_err().to_string();
    assert_eq!(error, "backup.interval: write it with units, as 1m30s, 12h or 7d at line 4");
}

#[test]
fn a_required_field_without_a_value_is_named() {
    let error = parse("backup:\n  s3: {url: s3://b/p, endpoint: }").unwrap_err().to_string();
    assert_eq!(error, "backup.s3: missing field `endpoint` at line 4");
}

#[test]
fn what_a_template_leaves_empty_is_absent() {
    assert_eq!(
        parse("backup: []\npublicAddresses:\n  cp1:\n  cp2: 192.0.2.1").unwrap(),
        parse("publicAddresses: {cp2: 192.0.2.1}").unwrap()
    );
}

#[test]
fn an_error_has_the_line_of_the_mistake_whatever_else_the_file_has() {
    let valid =
        "taintControlPlanes: yes\ningress: {networkPolicyAliases: [{namespace: no, labels: {rack: 1}}]}\n";
    let config = parse(valid).unwrap();
    let alias = &config.ingress.as_ref().unwrap().network_policy_aliases[0];
    assert!(config.taint_control_planes);
    assert_eq!((&*alias.namespace, &*alias.labels["rack"]), ("no", "1"));
    assert_eq!(ClusterConfig::parse(&config.to_yaml().unwrap(), Path::new("")).unwrap(), config);

    let error = parse(&format!("{valid}backup:\n  keep: 2\n  intervall: 1h")).unwrap_err().to_string();
    assert!(
        error.starts_with("backup: unknown field `intervall`") && error.ends_with(" at line 7"),
        "{error}"
    );
}

#[test]
fn without_the_newer_fields_only_those_of_release_0_2_are_stored() {
    let stored =
        serde_json::to_value(parse("containerd: {}\nregistries: {a.b: {skipVerify: false}}").unwrap())
            .unwrap();
    let fields = |value: &serde_json::Value| {
        crate::text::comma_separated(BTreeSet::from_iter(value.as_object().unwrap().keys()))
    };
    assert_eq!(
        fields(&stored),
        "apiVersion,backup,certificateLifetime,clusterDomain,containerRuntimeEndpoint,disable,extraFlags,extraSANs,kind,\
         loadBalancerRange,name,podRanges,registries,serviceRanges,taintControlPlanes,virtualIP"
    );
    assert_eq!(fields(&stored["registries"]["a.b"]), "ca,mirrors,password,username");
}

#[test]
fn a_hosts_name_wins_over_prefixes_and_those_over_the_common_section() {
    let config = parse(
        "containerd: {snapshotter: a, cdi: true, settings: 'oom_score = 1', hosts: {
            gpu-1: {snapshotter: d}, 'gpu-1*': {snapshotter: c}, 'gpu-*': {snapshotter: b, settings: 'temp = \"t\"'}}}",
    )
    .unwrap();
    assert_eq!(ClusterConfig::parse(&config.to_yaml().unwrap(), Path::new("")).unwrap(), config);
    let hosts = ["cp1", "gpu-2", "gpu-10", "gpu-1"].map(|name| config.containerd.for_host(name));
    assert_eq!(hosts.each_ref().map(|one| one.snapshotter.as_deref().unwrap()), ["a", "b", "c", "d"]);
    assert_eq!(hosts[3].cdi, Some(true));
    assert_eq!(hosts[3].settings.as_ref().unwrap().0.to_string(), "oom_score = 1\ntemp = \"t\"\n");
}

#[test]
fn init_takes_the_proxy_of_its_environment_unless_the_file_decides() {
    let environment = |name: &str| match name {
        "https_proxy" => Some("u:hunter2@proxy.test:3128".to_owned()),
        "NO_PROXY" => Some("a.test, 10.0.0.0/8".to_owned()),
        _ => None,
    };
    let mut config = ClusterConfig::default();
    assert!(!config.adopt_proxy(&environment).unwrap().contains("hunter2"));
    let expected = "proxy: {https: 'http://u:hunter2@proxy.test:3128', noProxy: [a.test, 10.0.0.0/8]}";
    assert_eq!(config, parse(expected).unwrap());
    assert!(ClusterConfig::default().is_source_of(&config));
    let mut direct = parse("proxy: {}").unwrap();
    assert_eq!(direct.adopt_proxy(&environment), None);
    assert!(!direct.is_source_of(&config));
    config.remove_secrets();
    assert_eq!(config, ClusterConfig::default());
}

#[test]
fn an_error_names_the_field_and_no_credential() {
    for (fields, expected) in [
        ("registries: {a.b: 'u:MARK'}", "registries.a.b: invalid type: string, expected"),
        ("registries: {a.b: {password:MARK}}", "registries.a.b: unknown field, expected"),
        ("registries: {a.b: {username: u, password: a,bcMARK}}", "a.b: unknown field `<key without"),
        ("extraFlags: {kubelet:--token=MARK}", "extraFlags: unknown variant"),
        ("registries: {a.b: {password: !!int MARK}}", "registries.a.b.password"),
        ("registries: {a.b: {password: !MARK }}", "registries.a.b.password: quote"),
        ("registries: {a.b: {password: *MARK}}", "line 3"),
        ("registries: {a.b: {mirrors: 'https://u:MARK@m'}}", "registries.a.b.mirrors"),
        ("registries: {a.b: {mirrors: ['u:MARK@m']}}", "mirrors[0]"),
        ("registries: {a.b: {keyFile: '-----BEGIN PRIVATE KEY----- MARK'}}", "keyFile: expected the path"),
        ("registries: {'u:MARK@a.b': {}}", "registries.***@a.b"),
        ("registries: {'u:MARK@a.b': {mirrors: 1}}", "a.b.mirrors"),
        ("proxy: 'http://u:MARK@p'", "proxy: invalid type"),
        ("proxy: {http: 'u:MARK@p'}", "proxy.http"),
        ("proxy: {http: 'http://p', noProxy: ['http://u:MARK@p']}", "proxy.noProxy[0]"),
        ("containerd: {settings: 'password = MARK'}", "containerd.settings: invalid TOML in line 1"),
        ("containerd: {runtimes: {a: {options: MARK}}}", "runtimes.a.options"),
        ("containerd: {runtimes: {runc: {options: {a:MARK}}}}", "runtimes.runc.options"),
        ("backup: {s3: {url: 's3://u:MARK@b', endpoint: 'https://e'}}", "backup.s3.url"),
        ("backup: {recipients: AGE-SECRET-KEY-MARK}", "backup.recipients"),
        ("acme: {zones: [{name: a, namespaces: [], cloudflare: {token: MARK}}]}", "unknown field"),
        ("acme: 'https://u:MARK@ca'", "acme: invalid type"),
        ("extraFlags: {kubelet: [token=MARK]}", "extraFlags.kubelet[0]"),
        ("extraFlags: {kubelet: --token=MARK}", "extraFlags.kubelet"),
    ] {
        let error = format!("{:#}", parse(fields).unwrap_err());
        assert!(error.contains(expected) && !error.contains("MARK"), "{fields}: {error}");
    }
}
