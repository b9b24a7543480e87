//! Files that load, what they mean, and how a mistake is named.

use std::time::Duration;

use clap::{Args, Command};
use client::leader::LeaderArgs;

use super::*;
use crate::profile::{FILTERS, SCORES, Strategy};

fn parse(fields: &str) -> Result<Config, ConfigError> {
    Config::parse(format!("apiVersion: {API_VERSION}\nkind: {KIND}\n{fields}").as_bytes())
}

fn with_args(plugin: &str, args: &str) -> String {
    format!("profiles: [{{pluginConfig: [{{name: {plugin}, args: {{{args}}}}}]}}]")
}

fn with_plugins(plugins: &str) -> String {
    format!("profiles: [{{plugins: {{{plugins}}}}}]")
}

fn profile(fields: &str) -> Profile {
    let mut config = parse(fields).unwrap();
    assert_eq!(config.warnings, [""; 0], "{fields}");
    config.settings.profiles.remove(0)
}

#[test]
fn a_file_that_spells_out_the_defaults_changes_nothing() {
    let weight =
        |plugin: &str| SCORES.iter().find(|(name, _)| *name == plugin).map_or(0, |(_, weight)| *weight);
    let plugins = ["SchedulingGates", "PrioritySort", "DefaultPreemption", "ImageLocality", "DefaultBinder"];
    let plugins = plugins
        .iter()
        .chain(FILTERS.iter())
        .map(|name| format!("{{name: {name}, weight: {}}}", weight(name)));
    let fields = format!(
        "
clientConnection: {{acceptContentTypes: '', burst: 100, kubeconfig: '', qps: 50}}
leaderElection: {{leaderElect: true, leaseDuration: 15s, resourceLock: leases, resourceName: kube-scheduler}}
percentageOfNodesToScore: 0
podInitialBackoffSeconds: 1
podMaxBackoffSeconds: 10
profiles:
- schedulerName: default-scheduler
  plugins: {{bind: {{}}, score: {{}}, multiPoint: {{enabled: [{}]}}}}
  pluginConfig:
  - name: DefaultPreemption
    args: {{apiVersion: {API_VERSION}, kind: DefaultPreemptionArgs, minCandidateNodesAbsolute: 100}}
  - {{name: InterPodAffinity, args: {{hardPodAffinityWeight: 1, ignorePreferredTermsOfExistingPods: false}}}}
  - {{name: NodeAffinity, args: {{kind: NodeAffinityArgs}}}}
  - {{name: NodeResourcesBalancedAllocation, args: {{resources: [{{name: cpu, weight: 1}}, {{name: memory}}]}}}}
  - {{name: NodeResourcesFit, args: {{scoringStrategy: {{type: LeastAllocated}}}}}}
  - {{name: PodTopologySpread, args: {{defaultingType: System}}}}
  - {{name: VolumeBinding, args: {{bindTimeoutSeconds: 600}}}}",
        plugins.collect::<Vec<_>>().join(", ")
    );
    let config = parse(&fields).unwrap();
    assert_eq!(format!("{:?}", config.settings), format!("{:?}", Settings::default()));
    assert_eq!(config.kubeconfig(), None);
    let unlimited = ["qps", "burst"]
        .map(|name| format!("clientConnection.{name} has no effect: requests are not rate-limited"));
    assert_eq!(config.warnings, unlimited);
}

#[test]
fn the_documented_example_loads_without_warnings_however_it_was_saved() {
    let page = include_str!("../../../docs/workloads/scheduler-configuration.md");
    let example = page.split("```yaml\n").nth(1).unwrap().split("```").next().unwrap();
    let json = api::yaml::read(example.as_bytes()).unwrap().0.to_string();
    for text in [example.to_owned(), format!("\u{feff}---\r\n{}---\r\n", example.replace('\n', "\r\n")), json]
    {
        let config = Config::parse(text.as_bytes()).unwrap();
        assert_eq!(config.warnings, [""; 0]);
        let [spreading, packing] = &config.settings.profiles[..] else { panic!("{config:?}") };
        assert!(matches!(spreading.strategy, Strategy::LeastAllocated));
        assert!(matches!(packing.strategy, Strategy::MostAllocated));
        assert_eq!(packing.scored_resources.last(), Some(&("nvidia.com/gpu".to_owned(), 5)));
        assert_eq!(packing.scores.get("NodeResourcesBalancedAllocation"), None);
    }
}

#[test]
fn an_extension_point_overrides_multi_point_which_overrides_the_default() {
    // Whether TaintToleration filters, and its weight.
    let (off, on) = ("disabled: [{name: TaintToleration}]", "enabled: [{name: TaintToleration, weight: 7}]");
    let rest = "enabled: [{name: PrioritySort}, {name: DefaultBinder}, {name: SchedulingGates}]";
    for (plugins, expected) in [
        (String::new(), (true, Some(3))),
        (format!("multiPoint: {{{off}}}"), (false, None)),
        (format!("multiPoint: {{{on}}}"), (true, Some(7))),
        ("multiPoint: {enabled: [{name: TaintToleration}]}".to_owned(), (true, Some(1))),
        (
            format!("multiPoint: {{{on}}}, score: {{enabled: [{{name: TaintToleration, weight: 5}}]}}"),
            (true, Some(5)),
        ),
        (format!("filter: {{{off}}}"), (false, Some(3))),
        (format!("multiPoint: {{{off}}}, score: {{{on}}}"), (false, Some(7))),
        (format!("score: {{disabled: [{{name: '*'}}], {on}}}"), (true, Some(7))),
        ("preScore: {disabled: [{name: '*'}]}, score: {disabled: [{name: '*'}]}".to_owned(), (true, None)),
        (format!("multiPoint: {{disabled: [{{name: '*'}}], {rest}}}"), (false, None)),
    ] {
        let profile = profile(&with_plugins(&plugins));
        let found =
            (profile.filters.contains(&"TaintToleration"), profile.scores.get("TaintToleration").copied());
        assert_eq!(found, expected, "{plugins}");
    }
    let off =
        profile(&with_plugins("multiPoint: {disabled: [{name: DefaultPreemption}, {name: Coscheduling}]}"));
    assert!(!off.preempts && !off.places_groups);
    let sorted = "queueSort: {enabled: [{name: Coscheduling}], disabled: [{name: '*'}]}";
    assert!(
        profile(&with_plugins(&format!("multiPoint: {{enabled: [{{name: Coscheduling}}]}}, {sorted}")))
            .places_groups
    );
}

#[test]
fn arguments_reach_the_profile() {
    let of = |plugin, args| profile(&with_args(plugin, args));
    let ratio = "scoringStrategy: {type: RequestedToCapacityRatio, \
        requestedToCapacityRatio: {shape: [{utilization: 0, score: 0}, {utilization: 100, score: 10}]}}";
    let strategy = of("NodeResourcesFit", ratio).strategy;
    assert!(matches!(strategy, Strategy::RequestedToCapacityRatio(shape) if shape == [(0, 0), (100, 10)]));
    assert_eq!(of("NodeResourcesFit", "ignoredResourceGroups: [a.io]").ignored_resource_groups, ["a.io"]);
    let constraint = "defaultingType: List, defaultConstraints: [{maxSkew: 2, topologyKey: rack, whenUnsatisfiable: DoNotSchedule}]";
    assert_eq!(of("PodTopologySpread", constraint).default_constraints.unwrap()[0].max_skew, 2);
    assert_eq!(of("PodTopologySpread", "defaultingType: List").default_constraints, Some(Vec::new()));
    assert_eq!(of("InterPodAffinity", "hardPodAffinityWeight: 0").hard_pod_affinity_weight, 0);
    assert_eq!(of("VolumeBinding", "shape: [{utilization: 50, score: 3}]").storage_shape, [(50, 3)]);
    assert_eq!(of("VolumeBinding", "bindTimeoutSeconds: 5").volume_timeout, Duration::from_secs(5));
    assert_eq!(of("DynamicResources", "bindingTimeout: 1m").device_timeout, Duration::from_secs(60));
    assert_eq!(of("Coscheduling", "permitWaitingTimeSeconds: 9").group_timeout, Duration::from_secs(9));
    let extender = "extenders: [{urlPrefix: 'http://a', bindVerb: b, managedResources: [{name: a.io/b, ignoredByScheduler: true}]}]";
    assert_eq!(profile(extender).ignored_resources, ["a.io/b"]);
    let shares = "percentageOfNodesToScore: 9\nprofiles: [{schedulerName: a}, {schedulerName: b, percentageOfNodesToScore: 0}]";
    let profiles = parse(shares).unwrap().settings.profiles;
    assert_eq!(profiles.iter().map(|one| one.percentage_of_nodes).collect::<Vec<_>>(), [9, 0]);
}

#[test]
fn a_mistake_is_named_by_its_path() {
    let extender = |fields: &str| format!("extenders: [{{urlPrefix: 'https://a', filterVerb: f, {fields}}}]");
    let fit = |strategy: &str| with_args("NodeResourcesFit", &format!("scoringStrategy: {{{strategy}}}"));
    let spread = |fields: &str| {
        let constraint = format!("{{topologyKey: a, whenUnsatisfiable: DoNotSchedule, {fields}}}");
        with_args("PodTopologySpread", &format!("defaultingType: List, defaultConstraints: [{constraint}]"))
    };
    let term = "{nodeSelectorTerms: [{matchExpressions: [{key: a, operator: Is}]}]}";
    let affinity = format!("addedAffinity: {{requiredDuringSchedulingIgnoredDuringExecution: {term}}}");
    for (fields, expected) in [
        ("Profiles: []".to_owned(), r#"unknown field "Profiles" (did you mean "profiles"?)"#),
        ("parallelism: 1\nparallelism: 2".to_owned(), r#"line 4: key "parallelism" already set"#),
        ("---\nprofiles: []".to_owned(), "the file has 2 YAML documents"),
        (
            "percentageOfNodesToScore: 101".to_owned(),
            "percentageOfNodesToScore: Invalid value: 101: not in valid",
        ),
        (
            "percentageOfNodesToScore: '5'".to_owned(),
            r#"percentageOfNodesToScore: Invalid value: "5": must be an"#,
        ),
        ("podInitialBackoffSeconds: 11".to_owned(), "podMaxBackoffSeconds: Invalid value: must be greater"),
        ("leaderElection: {leaseDuration: 15}".to_owned(), "leaderElection.leaseDuration: Invalid value: 15"),
        ("leaderElection: {resourceLock: endpoints}".to_owned(), "leaderElection.resourceLock: Unsupported"),
        ("profiles: {schedulerName: a}".to_owned(), "profiles: Invalid value: must be a list"),
        ("profiles: [{schedulerName: a}, {}]".to_owned(), "profiles[1].schedulerName: Required value"),
        (
            "profiles: [{schedulerName: a}, {schedulerName: a}]".to_owned(),
            "profiles[1].schedulerName: Duplicate",
        ),
        (
            with_plugins("score: {enabled: [{name: Nope}]}"),
            "profiles[0].plugins.score.enabled[0].name: Unsupported",
        ),
        (with_plugins("score: {enabled: [{name: NodeName}]}"), "has no score extension point"),
        (with_plugins("multiPoint: {disabled: [{name: '*'}]}"), "profiles[0].plugins.bind: Required value"),
        (with_args("NodeAffinity", "kind: Other"), "pluginConfig[0].args.kind: Invalid value"),
        (
            with_args("NodeAffinity", "addedAffinity: {typo: 1}"),
            r#"args.addedAffinity: strict decoding error: unknown field "typo""#,
        ),
        (
            with_args("NodeAffinity", &affinity),
            "DuringExecution.nodeSelectorTerms[0].matchExpressions[0].operator: Invalid",
        ),
        (fit("type: Packed"), "profiles[0].pluginConfig[0].args.scoringStrategy.type: Unsupported value"),
        (fit("resources: [{name: cpu}]"), "scoringStrategy.type: Required value"),
        (fit("type: MostAllocated, resources: [{name: cpu, weight: 101}]"), "resources[0].weight: Invalid"),
        (fit("type: MostAllocated, requestedToCapacityRatio: {}"), "requestedToCapacityRatio: Forbidden"),
        (fit("type: RequestedToCapacityRatio"), "requestedToCapacityRatio.shape: Required value"),
        (spread("maxSkew: 0"), "args.defaultConstraints[0].maxSkew: Invalid value: 0"),
        (spread("maxSkew: 1, labelSelector: {}"), "defaultConstraints[0].labelSelector: Forbidden"),
        (extender("prioritizeVerb: p"), "extenders[0].weight: Invalid value: must be positive"),
        (extender("managedResources: [{name: cpu}]"), "extenders[0].managedResources[0].name: Invalid"),
        (extender("tlsConfig: {caFile: /nonexistent}"), "extenders[0].tlsConfig.caFile: Invalid value"),
        (extender("tlsConfig: {keyData: secret!}"), "tlsConfig.keyData: Forbidden: must be PEM"),
        ("extenders: [{urlPrefix: 'a:80', bindVerb: b}]".to_owned(), "extenders[0].urlPrefix: Invalid value"),
    ] {
        let error = parse(&fields).unwrap_err().to_string();
        assert!(error.contains(expected), "{fields}: {error}");
    }
    let old =
        Config::parse(b"apiVersion: kubescheduler.config.k8s.io/v1beta3\nother: 1").unwrap_err().to_string();
    assert!(
        old.starts_with("apiVersion: Unsupported value") && old.ends_with("kind: Required value"),
        "{old}"
    );
}

#[test]
fn a_field_without_effect_is_named() {
    for (fields, expected) in [
        ("parallelism: 4".to_owned(), "parallelism has no effect"),
        (
            with_plugins("score: {disabled: [{name: Typo}]}"),
            "profiles[0].plugins.score.disabled[0] has no effect",
        ),
        (with_plugins("preFilter: {disabled: [{name: NodePorts}]}"), "preFilter has no effect on NodePorts"),
        (with_plugins("filter: {enabled: [{name: NodeName, weight: 2}]}"), "enabled[0].weight has no effect"),
        (with_plugins("multiPoint: {disabled: [{name: SchedulingGates}]}"), "no effect on SchedulingGates"),
        (with_args("Typo", ""), "profiles[0].pluginConfig[0] has no effect"),
        (with_args("NodeResourcesFit", "ignoredResources: [cpu]"), "args.ignoredResources[0] has no effect"),
        (with_args("VolumeBinding", "shape: [{score: 11}]"), "args.shape has no effect: "),
        (with_args("DynamicResources", "filterTimeout: 10s"), "args.filterTimeout has no effect"),
        (
            "extenders: [{urlPrefix: 'https://a', bindVerb: b, enableHTTPS: true}]".to_owned(),
            "is not verified",
        ),
    ] {
        let warnings = parse(&fields).unwrap().warnings;
        assert!(matches!(&warnings[..], [only] if only.contains(expected)), "{fields}: {warnings:?}");
    }
}

#[test]
fn leader_election_flags_override_the_file() {
    let lease = |section: &str, flags: &str| {
        let command = LeaderArgs::augment_args(Command::new("test").no_binary_name(true));
        let flags = command.get_matches_from(flags.split_whitespace());
        let config = parse(&format!("leaderElection: {{{section}}}")).unwrap();
        config
            .lease(&flags, "usual")
            .map(|lease| format!("{lease:?}"))
            .unwrap_or_else(|error| error.to_string())
    };
    assert_eq!(lease("leaderElect: false, resourceLock: endpoints", ""), "None");
    assert_eq!(lease("leaderElect: true", "--leader-elect=false"), "None");
    assert!(lease("leaderElect: false, retryPeriod: 0s", "--leader-elect").contains("usual"));
    let merged = lease(
        "resourceName: mine, leaseDuration: 1m, renewDeadline: 20s",
        "--leader-elect-lease-duration=30s",
    );
    assert!(
        ["mine", "duration: 30s", "renew_deadline: 20s"].iter().all(|part| merged.contains(part)),
        "{merged}"
    );
    let error = lease("leaseDuration: 5s", "--leader-elect-renew-deadline=6s");
    assert!(
        error.ends_with("leaderElection.leaseDuration must be greater than --leader-elect-renew-deadline"),
        "{error}"
    );
}
