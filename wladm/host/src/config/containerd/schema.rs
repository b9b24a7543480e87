//! Where containerd's settings are in each version of its configuration format. wladm merges settings in the layout of
//! version 3, here called normalized. Upstream: `migrateConfig` in containerd's `plugins/cri`, and `serviceMigrate`.

use serde_json::Value;

use crate::toml::{Key, Toml, key};

/// The table of all CRI settings up to version 2; version 3 keeps only the streaming server's there.
const CRI: &str = "plugins/io.containerd.grpc.v1.cri";
pub(crate) const IMAGES: &str = "plugins/io.containerd.cri.v1.images";
pub(crate) const RUNTIME: &str = "plugins/io.containerd.cri.v1.runtime";
pub(crate) const RUNTIMES: &str = "plugins/io.containerd.cri.v1.runtime/containerd/runtimes";
pub(crate) const DEFAULT_RUNTIME: &str =
    "plugins/io.containerd.cri.v1.runtime/containerd/default_runtime_name";
/// The shim of runc, and of the runtimes that have its command line.
pub(crate) const RUNC_SHIM: &str = "io.containerd.runc.v2";

/// A path below [`CRI`] in version 2, and its table and path in version 3. The rest moves to [`RUNTIME`].
const MOVES: [(&str, &str, &str); 16] = [
    ("sandbox_image", IMAGES, "pinned_images/sandbox"),
    ("containerd/snapshotter", IMAGES, "snapshotter"),
    ("containerd/disable_snapshot_annotations", IMAGES, "disable_snapshot_annotations"),
    ("containerd/discard_unpacked_layers", IMAGES, "discard_unpacked_layers"),
    ("registry", IMAGES, "registry"),
    ("image_decryption", IMAGES, "image_decryption"),
    ("max_concurrent_downloads", IMAGES, "max_concurrent_downloads"),
    ("image_pull_progress_timeout", IMAGES, "image_pull_progress_timeout"),
    ("image_pull_with_sync_fs", IMAGES, "image_pull_with_sync_fs"),
    ("stats_collect_period", IMAGES, "stats_collect_period"),
    ("disable_tcp_service", CRI, "disable_tcp_service"),
    ("stream_server_address", CRI, "stream_server_address"),
    ("stream_server_port", CRI, "stream_server_port"),
    ("stream_idle_timeout", CRI, "stream_idle_timeout"),
    ("enable_tls_streaming", CRI, "enable_tls_streaming"),
    ("x509_key_pair_streaming", CRI, "x509_key_pair_streaming"),
];

/// A setting of a listener in version 3, and the plugin that has it in version 4. A longer path precedes its prefix.
const LISTENER_MOVES: [(&str, &str); 12] = [
    ("grpc/tcp_address", "plugins/io.containerd.server.v1.grpc-tcp/address"),
    ("grpc/tcp_tls_ca", "plugins/io.containerd.server.v1.grpc-tcp/tls_ca"),
    ("grpc/tcp_tls_cert", "plugins/io.containerd.server.v1.grpc-tcp/tls_cert"),
    ("grpc/tcp_tls_key", "plugins/io.containerd.server.v1.grpc-tcp/tls_key"),
    ("grpc/tcp_tls_common_name", "plugins/io.containerd.server.v1.grpc-tcp/tls_common_name"),
    ("grpc", "plugins/io.containerd.server.v1.grpc"),
    ("ttrpc", "plugins/io.containerd.server.v1.ttrpc"),
    ("debug/address", "plugins/io.containerd.server.v1.debug/address"),
    ("debug/uid", "plugins/io.containerd.server.v1.debug/uid"),
    ("debug/gid", "plugins/io.containerd.server.v1.debug/gid"),
    ("metrics/address", "plugins/io.containerd.server.v1.metrics/address"),
    ("metrics/grpc_histogram", "plugins/io.containerd.metrics.v1.grpc-prometheus/grpc_histogram"),
];

/// The major and minor version of a containerd.
pub(crate) type Version = (u32, u32);

/// Moves settings of any format version to where version 3 has them, and removes `version`.
pub(crate) fn normalize(settings: Toml) -> Toml {
    let mut normalized = Toml::default();
    for (mut path, mut value) in settings.0 {
        // Version 1 has short names for plugins.
        replace_prefix(&mut path, "plugins/cri", CRI);
        let is_moved = MOVES.iter().any(|(old, table, new)| {
            replace_prefix(&mut path, &format!("{CRI}/{old}"), &format!("{table}/{new}"))
        });
        if !is_moved {
            replace_prefix(&mut path, CRI, RUNTIME);
        }
        for (old, new) in LISTENER_MOVES {
            replace_prefix(&mut path, new, old);
        }
        rename_in_handler(&mut path, "sandbox_mode", "sandboxer");
        if path == key(&format!("{RUNTIME}/cni/bin_dir")) {
            if value == "" {
                continue;
            }
            (path, value) = (key(&format!("{RUNTIME}/cni/bin_dirs")), Value::Array(vec![value]));
        }
        if path != ["version"] {
            normalized.0.insert(path, value);
        }
    }
    normalized
}

/// Lays out normalized settings in the newest format that a containerd reads.
pub(crate) fn for_version(mut settings: Toml, version: Version) -> Toml {
    let format = match version {
        (..2, _) => 2,
        (2, ..3) => 3,
        _ => 4,
    };
    let mut laid_out = Toml::default();
    laid_out.set("version", format);
    if format == 4 {
        inherit_from_grpc(&mut settings);
    }
    for (mut path, mut value) in settings.0 {
        if format == 4 {
            for (old, new) in LISTENER_MOVES {
                replace_prefix(&mut path, old, new);
            }
        }
        if version < (2, 1)
            && replace_prefix(
                &mut path,
                &format!("{RUNTIME}/cni/bin_dirs"),
                &format!("{RUNTIME}/cni/bin_dir"),
            )
        {
            value = value[0].clone();
        }
        if format == 2 {
            rename_in_handler(&mut path, "sandboxer", "sandbox_mode");
            for (old, table, new) in MOVES {
                replace_prefix(&mut path, &format!("{table}/{new}"), &format!("{CRI}/{old}"));
            }
            replace_prefix(&mut path, IMAGES, CRI);
            replace_prefix(&mut path, RUNTIME, CRI);
        }
        laid_out.insert(path, value);
    }
    laid_out
}

/// If only wladm may set a normalized key, what to append to a message that says so.
pub(crate) fn reserved(path: &Key) -> Option<&'static str> {
    const REGISTRIES: &str = "; use `registries` in the cluster's configuration";
    let tables = [
        ("root".to_owned(), "; to move the images, mount a disk there"),
        ("state".to_owned(), ""),
        ("grpc/address".to_owned(), ""),
        ("ttrpc/address".to_owned(), ""),
        ("imports".to_owned(), "; a host's own files go in /etc/windlass/containerd.d"),
        (format!("{IMAGES}/pinned_images/sandbox"), ""),
        (format!("{IMAGES}/registry/config_path"), REGISTRIES),
        // containerd does not start with both this and `config_path`.
        (format!("{IMAGES}/registry/mirrors"), REGISTRIES),
        (format!("{RUNTIME}/cni/conf_dir"), "; see containerd.sharedCNIDirectory"),
        (format!("{RUNTIME}/cni/bin_dirs"), "; see containerd.sharedCNIDirectory"),
    ];
    tables.into_iter().find(|(table, _)| path.starts_with(&key(table))).map(|(_, remedy)| remedy)
}

/// Sets what the other listeners took from `grpc` before version 4. Without an address, the ttrpc server would take the
/// socket of the system's containerd.
fn inherit_from_grpc(settings: &mut Toml) {
    let address =
        settings.get("grpc/address").and_then(Value::as_str).map(|address| format!("{address}.ttrpc"));
    settings.set("ttrpc/address", address);
    let mut inherited = vec![("ttrpc", "uid"), ("ttrpc", "gid")];
    if settings.get("grpc/tcp_address").is_some() {
        let table = "plugins/io.containerd.server.v1.grpc-tcp";
        inherited.extend([(table, "max_recv_message_size"), (table, "max_send_message_size")]);
    }
    for (table, name) in inherited {
        if let Some(value) = settings.get(&format!("grpc/{name}")).cloned() {
            settings.0.entry(key(&format!("{table}/{name}"))).or_insert(value);
        }
    }
}

/// Returns whether `path` began with `old`.
fn replace_prefix(path: &mut Key, old: &str, new: &str) -> bool {
    let Some(rest) = path.strip_prefix(&key(old)[..]) else { return false };
    *path = [&key(new)[..], rest].concat();
    true
}

fn rename_in_handler(path: &mut Key, old: &str, new: &str) {
    if matches!(path.strip_prefix(&key(RUNTIMES)[..]), Some([_, field]) if field == old) {
        path.pop();
        path.push(new.to_owned());
    }
}
