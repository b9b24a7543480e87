#!/bin/bash
# Prints what pods, Services and volumes can leave on a host, one item a line. No item that starts with "pod" may
# exist on a host without pods. The others are compared with an earlier inventory.
set -euo pipefail
shopt -s nullglob dotglob

ctr --namespace k8s.io containers list --quiet | sed 's/^/pod container /'
# Snapshots are left out: containerd keeps that of an interrupted creation until its lease expires, after a day.
find /sys/fs/cgroup -type d -path '*kubepods*' -name 'pod*' -prune -printf 'pod cgroup %p\n'
for path in /var/lib/kubelet/pods/* /var/log/{pods,containers}/* /var/lib/windlass/volumes/*pvc-* \
  /run/netns/* /run/windlass/pod-addresses/*/[0-9]*; do
  echo "pod file $path"
done
cat /proc/[0-9]*/comm | sed -nE 's/^(containerd-shim|pause|httpd)/pod process &/p'
awk '{ print "mount", $5 }' /proc/1/mountinfo
ip -brief link | sed -E 's/^([^@ ]+).*/link \1/'
ip -4 -oneline address | awk '{ print "address", $4 }'
ip -4 route | awk '{ print "route", $1 }'
ip -4 rule | sed 's/^/routing rule /'
