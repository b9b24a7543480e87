//! The fields of KubeletConfiguration v1beta1, and what becomes of each.

use Form::{Duration, List, Number, Path, Scalar, Taints, Thresholds};

/// How a field's value is written as a flag's.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Form {
    /// As it is; an empty string means the default.
    Scalar,
    /// 0 means the default.
    Number,
    /// `0s` means the default.
    Duration,
    /// Relative to the file's directory.
    Path,
    /// Strings, joined by commas.
    List,
    /// Taint objects.
    Taints,
    /// A map from eviction signal to threshold.
    Thresholds,
}

/// Fields that stand for a flag.
pub(super) const SUPPORTED: &[(&str, &str, Form)] = &[
    ("address", "address", Scalar),
    ("allowedUnsafeSysctls", "allowed-unsafe-sysctls", List),
    ("authentication.x509.clientCAFile", "client-ca-file", Path),
    ("cgroupDriver", "cgroup-driver", Scalar),
    ("cgroupRoot", "cgroup-root", Scalar),
    ("clusterDNS", "cluster-dns", List),
    ("clusterDomain", "cluster-domain", Scalar),
    ("containerLogMaxFiles", "container-log-max-files", Scalar),
    ("containerLogMaxSize", "container-log-max-size", Scalar),
    ("containerRuntimeEndpoint", "container-runtime-endpoint", Scalar),
    ("evictionHard", "eviction-hard", Thresholds),
    ("imageGCHighThresholdPercent", "image-gc-high-threshold", Scalar),
    ("imageGCLowThresholdPercent", "image-gc-low-threshold", Scalar),
    ("logging.format", "logging-format", Scalar),
    ("logging.verbosity", "v", Number),
    ("maxPods", "max-pods", Number),
    ("nodeStatusUpdateFrequency", "node-status-update-frequency", Duration),
    ("podLogsDir", "pod-logs-dir", Path),
    ("port", "port", Number),
    ("registerWithTaints", "register-with-taints", Taints),
    ("resolvConf", "resolv-conf", Path),
    ("rotateCertificates", "rotate-certificates", Scalar),
    ("shutdownGracePeriod", "shutdown-grace-period", Duration),
    ("shutdownGracePeriodCriticalPods", "shutdown-grace-period-critical-pods", Duration),
    ("staticPodPath", "pod-manifest-path", Path),
    ("tlsCertFile", "tls-cert-file", Path),
    ("tlsPrivateKeyFile", "tls-private-key-file", Path),
];

/// Unsupported fields that restrict something, with the values that we can honour. Any other is an error.
pub(super) const RESTRICTING: &[(&str, &[&str])] = &[
    ("authentication.webhook.cacheTTL", &["0s", "2m"]),
    ("authentication.webhook.enabled", &["true"]),
    ("authorization.webhook.cacheAuthorizedTTL", &["0s", "5m"]),
    ("enableDebuggingHandlers", &["true"]),
    ("enableServer", &["true"]),
    ("imagePullCredentialsVerificationPolicy", &["NeverVerifyPreloadedImages"]),
    ("podPidsLimit", &["-1", "0"]),
    ("seccompDefault", &["false"]),
    ("tlsCipherSuites", &[]),
    ("tlsCurvePreferences", &[]),
    ("tlsMinVersion", &["VersionTLS12"]),
];

/// The other unsupported fields, with the values that are upstream's default or describe what we do anyway.
/// Any other gets a warning.
pub(super) const IGNORED: &[(&str, &[&str])] = &[
    ("authentication.anonymous.enabled", &["false"]),
    ("authorization.mode", &["Webhook"]),
    ("authorization.webhook.cacheUnauthorizedTTL", &["0s", "30s"]),
    ("cgroupsPerQOS", &["true"]),
    ("configMapAndSecretChangeDetectionStrategy", &["Watch"]),
    ("containerLogMaxWorkers", &["1"]),
    ("containerLogMonitorInterval", &["10s"]),
    ("contentType", &["application/vnd.kubernetes.protobuf", "application/json"]),
    ("cpuCFSQuota", &["true"]),
    ("cpuCFSQuotaPeriod", &["100ms"]),
    ("cpuManagerPolicy", &["none"]),
    ("cpuManagerPolicyOptions", &[]),
    ("cpuManagerReconcilePeriod", &["0s", "10s"]),
    ("crashLoopBackOff.maxContainerRestartPeriod", &["5m"]),
    ("enableContentionProfiling", &["false"]),
    ("enableControllerAttachDetach", &["true"]),
    ("enableDebugFlagsHandler", &["true", "false"]),
    ("enableProfilingHandler", &["true", "false"]),
    ("enableSystemLogHandler", &["true", "false"]),
    ("enableSystemLogQuery", &["false"]),
    ("enforceNodeAllocatable", &[r#"["pods"]"#, r#"["none"]"#]),
    ("eventBurst", &["0", "100"]),
    ("eventRecordQPS", &["50"]),
    ("evictionMaxPodGracePeriod", &["0"]),
    ("evictionMinimumReclaim", &[]),
    ("evictionPressureTransitionPeriod", &["0s", "5m"]),
    ("evictionSoft", &[]),
    ("evictionSoftGracePeriod", &[]),
    ("failCgroupV1", &["false"]),
    ("failSwapOn", &["true", "false"]),
    ("featureGates", &[]),
    ("fileCheckFrequency", &["0s", "20s"]),
    ("hairpinMode", &["promiscuous-bridge"]),
    ("httpCheckFrequency", &["0s", "20s"]),
    ("imageMaximumGCAge", &["0s"]),
    ("imageMinimumGCAge", &["0s", "2m"]),
    ("imageServiceEndpoint", &[]),
    ("iptablesDropBit", &["15"]),
    ("iptablesMasqueradeBit", &["14"]),
    ("kernelMemcgNotification", &["false"]),
    ("kubeAPIBurst", &["0", "100"]),
    ("kubeAPIQPS", &["50"]),
    ("kubeReserved", &[]),
    ("kubeReservedCgroup", &[]),
    ("kubeletCgroups", &[]),
    ("localStorageCapacityIsolation", &["true", "false"]),
    ("logging.flushFrequency", &["0s", "5s", "5000000000"]),
    ("logging.options.json.infoBufferSize", &["0"]),
    ("logging.options.json.splitStream", &["false"]),
    ("logging.options.text.infoBufferSize", &["0"]),
    ("logging.options.text.splitStream", &["false"]),
    ("logging.vmodule", &[]),
    ("makeIPTablesUtilChains", &["true", "false"]),
    ("maxOpenFiles", &["0", "1000000"]),
    ("maxParallelImagePulls", &[]),
    ("memoryManagerPolicy", &["None"]),
    ("memorySwap.swapBehavior", &["NoSwap"]),
    ("memoryThrottlingFactor", &["0.9"]),
    ("mergeDefaultEvictionSettings", &["false"]),
    ("nodeLeaseDurationSeconds", &["0", "40"]),
    ("nodeStatusMaxImages", &["50"]),
    ("nodeStatusReportFrequency", &["0s", "5m"]),
    ("oomScoreAdj", &["-999"]),
    ("podCIDR", &[]),
    ("podsPerCore", &["0"]),
    ("preloadedImagesVerificationAllowlist", &[]),
    ("protectKernelDefaults", &["false"]),
    ("providerID", &[]),
    ("qosReserved", &[]),
    ("readOnlyPort", &["0"]),
    ("registerNode", &["true"]),
    ("registryBurst", &["0", "10"]),
    ("registryPullQPS", &["0", "5"]),
    ("reservedMemory", &[]),
    ("reservedSystemCPUs", &[]),
    ("runOnce", &["false"]),
    ("runtimeRequestTimeout", &["0s", "2m"]),
    ("serializeImagePulls", &["true", "false"]),
    ("serverTLSBootstrap", &["false"]),
    ("showHiddenMetricsForVersion", &[]),
    ("shutdownGracePeriodByPodPriority", &[]),
    ("singleProcessOOMKill", &["false"]),
    ("staticPodURL", &[]),
    ("streamingConnectionIdleTimeout", &["0s", "4h"]),
    ("syncFrequency", &["0s", "1m"]),
    ("systemCgroups", &[]),
    ("systemReserved", &[]),
    ("systemReservedCgroup", &[]),
    ("topologyManagerPolicy", &["none"]),
    ("topologyManagerPolicyOptions", &[]),
    ("topologyManagerScope", &["container"]),
    ("tracing", &[]),
    ("userNamespaces.idsPerPod", &["65536"]),
    ("volumePluginDir", &["/usr/libexec/kubernetes/kubelet-plugins/volume/exec/"]),
    ("volumeStatsAggPeriod", &["0s", "1m"]),
    (SECRET, &[]),
];

/// The field whose value may hold credentials, and so stays out of the log.
pub(super) const SECRET: &str = "staticPodURLHeader";

/// The names of all fields.
pub(super) fn names() -> impl Iterator<Item = &'static str> {
    let unsupported = RESTRICTING.iter().chain(IGNORED).map(|(name, _)| *name);
    SUPPORTED.iter().map(|(name, ..)| *name).chain(unsupported)
}
