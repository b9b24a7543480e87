# What a member of a federation grants its hub. `wladm federation join` applies it, with the UID of the hub's namespace
# kube-system in place of the first placeholder, and whether RoleBindings are granted in place of the second.
# The admission policy comes before the permissions that it confines.
apiVersion: v1
kind: Namespace
metadata:
  name: windlass-federation
---
apiVersion: v1
kind: ServiceAccount
metadata:
  name: hub
  namespace: windlass-federation
  annotations:
    federation.windlass.dev/hub: "HUB_ID"
automountServiceAccountToken: false
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: hub.federation.windlass.dev
spec:
  matchConstraints:
    resourceRules:
    - apiGroups: ["", apps, batch, discovery.k8s.io, multicluster.x-k8s.io, networking.k8s.io, policy, rbac.authorization.k8s.io]
      apiVersions: ["*"]
      operations: [CREATE, UPDATE, DELETE]
      resources: ["*", serviceexports/status, serviceimports/status]
    - {apiGroups: ["*"], apiVersions: ["*"], operations: [CREATE, UPDATE, DELETE], resources: ["*"], scope: Namespaced}
  matchConditions:
  - name: hub
    expression: request.userInfo.username == 'system:serviceaccount:windlass-federation:hub'
  variables:
  - name: space
    expression: "request.resource.resource == 'namespaces' ? dyn(object) : dyn(namespaceObject)"
  - name: isExportStatus
    expression: request.resource.resource == 'serviceexports' && has(request.subResource) && request.subResource == 'status'
  validations:
  - expression: >-
      variables.space.metadata.?labels[?'federation.windlass.dev/hub'].orValue('') == 'HUB_ID' &&
      !variables.space.metadata.name.startsWith('kube-') && variables.space.metadata.name != 'windlass-federation'
    reason: Forbidden
    message: the hub may write only in namespaces with the label federation.windlass.dev/hub=HUB_ID, and in no system namespace
  - expression: >-
      variables.isExportStatus ||
      (object == null || object.metadata.?labels[?'federation.windlass.dev/hub'].orValue('') == 'HUB_ID') &&
      (oldObject == null || oldObject.metadata.?labels[?'federation.windlass.dev/hub'].orValue('') == 'HUB_ID')
    reason: Forbidden
    message: the hub may write only objects with the label federation.windlass.dev/hub=HUB_ID
  - expression: >-
      request.resource.resource != 'rolebindings' || object == null ||
      (object.roleRef.name == 'windlass:federation:namespace' ?
      object.subjects.all(s, s.kind == 'ServiceAccount' && s.name == 'hub' && dyn(s)['namespace'] == 'windlass-federation') :
      MAY_BIND && (!has(object.subjects) || object.subjects.all(s, s.kind == 'ServiceAccount' &&
      dyn(s)[?'namespace'].orValue('') in ['', string(variables.space.metadata.name)])))
    reason: Forbidden
    message: >-
      the hub may bind its own role only to itself, and others only if RoleBindings are granted and only to ServiceAccounts of
      the same namespace
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: hub.federation.windlass.dev
spec:
  policyName: hub.federation.windlass.dev
  validationActions: [Deny]
---
# A placed Role must not let a tenant's pods lift their limits, or lock out the hub that maintains them.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: tenants.federation.windlass.dev
spec:
  matchConstraints:
    objectSelector:
      matchLabels: {federation.windlass.dev/hub: "HUB_ID"}
    resourceRules:
    - apiGroups: ["", rbac.authorization.k8s.io]
      apiVersions: ["*"]
      operations: [UPDATE, DELETE]
      resources: [resourcequotas, limitranges, rolebindings]
  validations:
  - expression: >-
      !request.userInfo.username.startsWith('system:serviceaccount:' + namespaceObject.metadata.name + ':') ||
      request.resource.resource == 'rolebindings' && oldObject.metadata.name != 'windlass:federation:namespace'
    reason: Forbidden
    message: a namespace's own ServiceAccounts cannot change the limits that the hub placed there, or the hub's RoleBinding
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: tenants.federation.windlass.dev
spec:
  policyName: tenants.federation.windlass.dev
  validationActions: [Deny]
---
# The hub binds this role to itself in each namespace that has its label. `join --grant` adds rules.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: windlass:federation:namespace
rules:
- apiGroups: [""]
  resources: [services, configmaps, secrets, serviceaccounts]
  verbs: [get, list, watch, create, update, patch, delete]
- apiGroups: [""]
  resources: [persistentvolumeclaims]
  verbs: [get, create, patch]
- apiGroups: [apps]
  resources: [deployments, statefulsets, daemonsets]
  verbs: [get, create, patch, delete]
- apiGroups: [""]
  resources: [pods, replicationcontrollers]
  verbs: [get, list, watch, create, patch, delete]
- apiGroups: [apps]
  resources: [replicasets]
  verbs: [get, list, watch, create, patch, delete]
- apiGroups: [metrics.k8s.io, custom.metrics.k8s.io, external.metrics.k8s.io]
  resources: ["*"]
  verbs: [get, list]
- apiGroups: [batch]
  resources: [jobs, cronjobs]
  verbs: [get, create, patch, delete]
- apiGroups: [networking.k8s.io]
  resources: [ingresses, networkpolicies]
  verbs: [get, create, patch, delete]
- apiGroups: [policy]
  resources: [poddisruptionbudgets]
  verbs: [get, create, patch, delete]
- apiGroups: [discovery.k8s.io]
  resources: [endpointslices]
  verbs: [get, create, update, patch, delete]
- apiGroups: [multicluster.x-k8s.io]
  resources: [serviceexports, serviceimports]
  verbs: [get, create, update, patch, delete]
- apiGroups: [multicluster.x-k8s.io]
  resources: [serviceexports/status, serviceimports/status]
  verbs: [update, patch]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: windlass:federation:hub
rules:
- apiGroups: [""]
  resources: [nodes, pods, namespaces, services, serviceaccounts, persistentvolumeclaims]
  verbs: [get, list, watch]
- apiGroups: [apps]
  resources: [deployments, statefulsets, daemonsets]
  verbs: [get, list, watch]
- apiGroups: [batch]
  resources: [jobs, cronjobs]
  verbs: [get, list, watch]
- apiGroups: [networking.k8s.io]
  resources: [ingresses, networkpolicies]
  verbs: [get, list, watch]
- apiGroups: [policy]
  resources: [poddisruptionbudgets]
  verbs: [get, list, watch]
- apiGroups: [discovery.k8s.io]
  resources: [endpointslices]
  verbs: [get, list, watch]
- apiGroups: [multicluster.x-k8s.io]
  resources: [serviceexports, serviceimports]
  verbs: [get, list, watch]
- apiGroups: [""]
  resources: [namespaces]
  verbs: [create]
- apiGroups: [rbac.authorization.k8s.io]
  resources: [rolebindings]
  verbs: [create]
- apiGroups: [rbac.authorization.k8s.io]
  resources: [clusterroles]
  resourceNames: ["windlass:federation:namespace"]
  verbs: [bind]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: windlass:federation:hub
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: "windlass:federation:hub"}
subjects:
- {kind: ServiceAccount, namespace: windlass-federation, name: hub}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: windlass:federation:token
  namespace: windlass-federation
rules:
- apiGroups: [""]
  resources: [serviceaccounts/token]
  resourceNames: [hub]
  verbs: [create]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: windlass:federation:token
  namespace: windlass-federation
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: "windlass:federation:token"}
subjects:
- {kind: ServiceAccount, namespace: windlass-federation, name: hub}
