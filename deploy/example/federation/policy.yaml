# Spreads ../web.yaml over all members, and names it web.NAMESPACE.svc.clusterset.local in each.
# Its ConfigMap and Secret follow the Deployment. See docs/federation/federation.md.
apiVersion: federation.windlass.dev/v1alpha1
kind: PlacementPolicy
metadata:
  name: web
spec:
  resources:
  - {kind: Deployment, name: web}
  - {kind: Service, name: web}
  - {kind: ServiceExport, name: web}
  replicas:
    strategy: Weighted
  # Short, to watch a failover. Both are 60 by default.
  failover:
    tolerationSeconds: 5
    stabilizationSeconds: 5
---
apiVersion: multicluster.x-k8s.io/v1alpha1
kind: ServiceExport
metadata:
  name: web
