# What the local provisioner may do when the controller manager has --use-service-account-credentials.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: windlass:local-volume-provisioner
rules:
- apiGroups: [""]
  resources: [persistentvolumes]
  verbs: [create, delete, get, update]
- apiGroups: [""]
  resources: [persistentvolumeclaims]
  verbs: [get, list, update]
- apiGroups: [""]
  resources: [persistentvolumeclaims/status]
  verbs: [update]
- apiGroups: [""]
  resources: [nodes]
  verbs: [get, patch]
- apiGroups: ["", events.k8s.io]
  resources: [events]
  verbs: [create, patch, update]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: windlass:local-volume-provisioner
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: ClusterRole
  name: windlass:local-volume-provisioner
subjects:
- kind: ServiceAccount
  namespace: kube-system
  name: local-volume-provisioner
