apiVersion: wladm/v1
kind: ClusterConfig
taintControlPlanes: true
# The tutorial replaces REGISTRY with the registry's address.
registries:
  REGISTRY:
    caFile: trusted/registry.crt
