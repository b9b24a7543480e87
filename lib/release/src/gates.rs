//! The feature gates that a release turns on. `--feature-gates` can turn each of them off again.

use std::sync::atomic::{AtomicU64, Ordering};

use crate::Release;

/// One bit for each [`Gate`] that is turned off in this process.
static TURNED_OFF: AtomicU64 = AtomicU64::new(0);

macro_rules! gates {
    ($($release:ident { $($(#[$doc:meta])+ $name:ident,)+ })+) => {
        /// A feature that is on from some release. Variants are named as upstream's gates.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum Gate {
            $($($(#[$doc])+ $name,)+)+
        }

        /// The name and first release of each gate, in the order of the variants.
        const GATES: &[(Gate, &str, Release)] = &[$($((Gate::$name, stringify!($name), Release::$release),)+)+];
    };
}

gates! {
    V1_37 {
        /// A delete may ignore that the stored object cannot be read.
        AllowUnsafeMalformedObjectDeletion,
        /// ClusterTrustBundles are served.
        ClusterTrustBundle,
        /// Pods can mount ClusterTrustBundles.
        ClusterTrustBundleProjection,
        /// DeviceTaintRules are served, and taint devices.
        DRADeviceTaintRules,
        /// A device's capacity may be requested in fractional steps.
        DRAFractionalCapacityRange,
        /// Admission webhooks are not called for authentication and authorization reviews.
        ExcludeAdmissionWebhookVirtualResources,
        /// Autoscalers have a generation, which their conditions report.
        HPAGeneration,
        /// Admission webhooks and policies can be loaded from files.
        ManifestBasedAdmissionControlConfig,
        /// A StatefulSet can update several pods at a time.
        MaxUnavailableStatefulSet,
        /// A claim's condition `Unused` says since when no pod has used it.
        PersistentVolumeClaimUnusedSinceTime,
        /// PodCertificateRequests are served, and pods can mount their certificates.
        PodCertificateRequest,
        /// Pod-level resources get their defaults after admission, limits included.
        PodLevelResourcesFixDefaulting,
        /// Empty pod-level resources do not decide a pod's QoS class.
        PodLevelResourcesFixKubeletQOSClass,
        /// The kubelet serves its pods over gRPC on a local socket.
        PodsAPI,
        /// The scheduler scores nodes by their free capacity for new volumes.
        StorageCapacityScoring,
        /// StorageVersionMigrations are served and carried out.
        StorageVersionMigrator,
        /// A CSI driver can keep pods off the nodes that lack it.
        VolumeLimitScaling,
        /// The initial events of a watch are compressed.
        WatchListCompression,
        /// Each request to a webhook chooses an endpoint of its Service anew.
        WebhookRoundTripLoadBalancing,
    }
}

impl Gate {
    /// All gates.
    pub fn all() -> impl Iterator<Item = Self> {
        GATES.iter().map(|(gate, ..)| *gate)
    }

    /// The gate with upstream's name.
    pub fn named(name: &str) -> Option<Self> {
        Self::all().find(|gate| gate.name() == name)
    }

    /// Upstream's name of the gate.
    pub fn name(self) -> &'static str {
        GATES[self as usize].1
    }

    /// The first release that has the feature.
    pub fn since(self) -> Release {
        GATES[self as usize].2
    }

    /// Whether the feature is on in this process.
    pub fn is_enabled(self) -> bool {
        let has_dependency =
            self != Self::ClusterTrustBundleProjection || Self::ClusterTrustBundle.is_enabled();
        self.since().is_reached() && TURNED_OFF.load(Ordering::Relaxed) & self.bit() == 0 && has_dependency
    }

    /// Turns the feature off in this process, or on again. It stays off before its release.
    pub fn set(self, is_enabled: bool) {
        match is_enabled {
            true => TURNED_OFF.fetch_and(!self.bit(), Ordering::Relaxed),
            false => TURNED_OFF.fetch_or(self.bit(), Ordering::Relaxed),
        };
    }

    const fn bit(self) -> u64 {
        1 << self as u32
    }
}
