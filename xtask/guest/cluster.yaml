apiVersion: wladm/v1
kind: ClusterConfig
loadBalancerRange: 192.168.77.200-192.168.77.210
# An emulated guest on a busy machine stalls for longer than the default grace periods last.
extraFlags:
  controller-manager: [--node-monitor-grace-period=300s]
  kubelet: [--shutdown-grace-period=240s]
