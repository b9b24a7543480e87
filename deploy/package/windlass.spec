# Packages the tree that `cargo xtask dist` has staged. The binaries are already built and stripped.
%global __os_install_post %{nil}
%global _build_id_links none
%global _buildhost localhost
%global use_source_date_epoch_as_buildtime 1
%global clamp_mtime_to_source_date_epoch 1
# The example's scripts run in its image, not on the host.
%global __requires_exclude_from ^/usr/share/

Name: windlass
Version: %{windlass_version}
Release: 1
Summary: Kubernetes-compatible container orchestrator
License: %{windlass_license}
Requires: (containerd >= 1.6 or containerd.io >= 1.6)
# Docker's containerd.io contains runc, and conflicts with the package of that name.
Requires: (runc or containerd.io)
Requires: nftables, iproute, kmod
# RHEL 10 has no package of the CNI plugins.
Recommends: containernetworking-plugins, ca-certificates, e2fsprogs, rsync
Suggests: restic >= 0.14

%description
Windlass serves the Kubernetes API and runs pods on containerd. This package
has the control plane, the kubelet, the service proxy, the client wlctl and
the cluster administration tool wladm.

Installing it starts nothing. "wladm init" creates a cluster on this host, and
"wladm join" adds this host to one.

%install
mkdir -p "%{buildroot}"
cp -a "%{windlass_prefix}" "%{buildroot}/usr"

# Enables and restarts nothing: the components run from their own copies until `wladm upgrade`.
%post
[ ! -d /run/systemd/system ] || systemctl --system daemon-reload || :

%postun
[ ! -d /run/systemd/system ] || systemctl --system daemon-reload || :

%files
/usr/bin/*
/usr/lib/systemd/system/*
/usr/share/bash-completion/completions/*
/usr/share/fish/vendor_completions.d/*
/usr/share/zsh/site-functions/*
/usr/share/windlass
%license /usr/share/doc/windlass
