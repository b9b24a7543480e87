# What a federation's hub needs besides its CRDs: a namespace for the members' credentials, the controller's permissions,
# and the rules that keep templates apart from workloads that run on the hub.
apiVersion: v1
kind: Namespace
metadata:
  name: windlass-federation
---
# Confines the controller's permission to write the status of any kind.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: status.federation.windlass.dev
spec:
  matchConstraints:
    namespaceSelector:
      matchExpressions:
      - {key: federation.windlass.dev/templates, operator: NotIn, values: ["true"]}
    resourceRules:
    - {apiGroups: ["*"], apiVersions: ["*"], operations: [UPDATE], resources: ["*/status"]}
  matchConditions:
  - name: controller
    expression: request.userInfo.username == 'system:serviceaccount:kube-system:federation-controller'
  validations:
  - expression: request.resource.group == 'federation.windlass.dev'
    reason: Forbidden
    message: the federation controller may write the status of templates only
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: status.federation.windlass.dev
spec:
  policyName: status.federation.windlass.dev
  validationActions: [Deny]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: windlass:federation-controller
rules:
- apiGroups: [federation.windlass.dev]
  resources: [members, placementpolicies]
  verbs: [get, list]
- apiGroups: [federation.windlass.dev]
  resources: [members/status, placementpolicies/status]
  verbs: [update]
- apiGroups: [federation.windlass.dev]
  resources: [placements]
  verbs: [create, update, delete]
- apiGroups: [""]
  resources: [namespaces, services, configmaps, secrets, serviceaccounts, persistentvolumeclaims]
  verbs: [get]
- apiGroups: [apps]
  resources: [deployments, statefulsets, daemonsets]
  verbs: [get]
- apiGroups: [batch]
  resources: [jobs, cronjobs]
  verbs: [get]
- apiGroups: [networking.k8s.io]
  resources: [ingresses, networkpolicies]
  verbs: [get]
- apiGroups: [policy]
  resources: [poddisruptionbudgets]
  verbs: [get]
- apiGroups: [multicluster.x-k8s.io]
  resources: [serviceexports]
  verbs: [get]
- apiGroups: ["*"]
  resources: ["*/status"]
  verbs: [patch]
---
# The user is for a controller manager that runs without --use-service-account-credentials.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: windlass:federation-controller
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: "windlass:federation-controller"}
subjects:
- {kind: ServiceAccount, namespace: kube-system, name: federation-controller}
- {kind: User, apiGroup: rbac.authorization.k8s.io, name: "system:kube-controller-manager"}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: windlass:federation-controller
  namespace: windlass-federation
rules:
- apiGroups: [""]
  resources: [secrets]
  verbs: [update]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: windlass:federation-controller
  namespace: windlass-federation
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: "windlass:federation-controller"}
subjects:
- {kind: ServiceAccount, namespace: kube-system, name: federation-controller}
- {kind: User, apiGroup: rbac.authorization.k8s.io, name: "system:kube-controller-manager"}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: windlass:federation:view
  labels:
    rbac.authorization.k8s.io/aggregate-to-view: "true"
rules:
- apiGroups: [federation.windlass.dev]
  resources: [placementpolicies, placements]
  verbs: [get, list, watch]
- apiGroups: [multicluster.x-k8s.io]
  resources: [serviceexports]
  verbs: [get, list, watch]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: windlass:federation:edit
  labels:
    rbac.authorization.k8s.io/aggregate-to-edit: "true"
rules:
- apiGroups: [federation.windlass.dev]
  resources: [placementpolicies]
  verbs: [create, update, patch, delete, deletecollection]
- apiGroups: [multicluster.x-k8s.io]
  resources: [serviceexports]
  verbs: [create, update, patch, delete, deletecollection]
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: namespaces.federation.windlass.dev
spec:
  matchConstraints:
    # Matches if the old or the new object has the label.
    objectSelector:
      matchExpressions:
      - {key: federation.windlass.dev/templates, operator: Exists}
    resourceRules:
    - apiGroups: [""]
      apiVersions: [v1]
      operations: [CREATE, UPDATE]
      resources: [namespaces, namespaces/status, namespaces/finalize]
  variables:
  - name: now
    expression: object.metadata.?labels[?'federation.windlass.dev/templates'].orValue('')
  validations:
  - expression: oldObject == null || oldObject.metadata.?labels[?'federation.windlass.dev/templates'].orValue('') == variables.now
    message: >-
      the label federation.windlass.dev/templates cannot be added, changed or removed, since workloads would stop or start on
      the hub: create another namespace
  - expression: oldObject != null || variables.now == 'true'
    message: the label federation.windlass.dev/templates must be "true", or be left out
  - expression: oldObject != null || !object.metadata.name.startsWith('kube-') && object.metadata.name != 'windlass-federation'
    message: "a system namespace cannot hold templates: choose another name"
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: namespaces.federation.windlass.dev
spec:
  policyName: namespaces.federation.windlass.dev
  validationActions: [Deny]
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: pods.federation.windlass.dev
spec:
  matchConstraints:
    namespaceSelector:
      matchLabels: {federation.windlass.dev/templates: "true"}
    resourceRules:
    - apiGroups: [""]
      apiVersions: [v1]
      operations: [CREATE, UPDATE]
      resources: [pods]
  validations:
  - expression: object.spec.?schedulingGates.orValue([]).exists(gate, gate.name == 'federation.windlass.dev/template')
    message: a Pod in this namespace is a template for member clusters, and keeps the scheduling gate federation.windlass.dev/template
  - expression: "!object.metadata.?ownerReferences.orValue([]).exists(owner, owner.?controller.orValue(false))"
    message: this namespace holds templates for member clusters, so no controller on the hub may create pods in it
---
# A gated Pod is left alone by every scheduler and node autoscaler, and cannot name a node.
apiVersion: admissionregistration.k8s.io/v1
kind: MutatingAdmissionPolicy
metadata:
  name: pods.federation.windlass.dev
spec:
  matchConstraints:
    namespaceSelector:
      matchLabels: {federation.windlass.dev/templates: "true"}
    resourceRules:
    - {apiGroups: [""], apiVersions: [v1], operations: [CREATE], resources: [pods]}
  reinvocationPolicy: Never
  mutations:
  - patchType: ApplyConfiguration
    applyConfiguration:
      expression: >-
        Object{spec: Object.spec{schedulingGates: [Object.spec.schedulingGates{name: 'federation.windlass.dev/template'}]}}
---
apiVersion: admissionregistration.k8s.io/v1
kind: MutatingAdmissionPolicyBinding
metadata:
  name: pods.federation.windlass.dev
spec:
  policyName: pods.federation.windlass.dev
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: pods.federation.windlass.dev
spec:
  policyName: pods.federation.windlass.dev
  validationActions: [Deny]
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: placementpolicies.federation.windlass.dev
spec:
  matchConstraints:
    namespaceSelector:
      matchExpressions:
      - {key: federation.windlass.dev/templates, operator: NotIn, values: ["true"]}
    resourceRules:
    - apiGroups: [federation.windlass.dev]
      apiVersions: ["*"]
      operations: [CREATE]
      resources: [placementpolicies]
  validations:
  - expression: "false"
    message: >-
      metadata.namespace: a PlacementPolicy belongs in a namespace of templates: create one with the label
      federation.windlass.dev/templates=true
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: placementpolicies.federation.windlass.dev
spec:
  policyName: placementpolicies.federation.windlass.dev
  validationActions: [Deny]
---
# An override can give a Role or RoleBinding all that the hub may do in a member, past RBAC's check for escalation.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: roles.federation.windlass.dev
spec:
  matchConstraints:
    namespaceSelector:
      matchLabels: {federation.windlass.dev/templates: "true"}
    resourceRules:
    - {apiGroups: [rbac.authorization.k8s.io], apiVersions: ["*"], operations: [CREATE, UPDATE], resources: [roles, rolebindings]}
  validations:
  - expression: >-
      object.metadata.?annotations[?'federation.windlass.dev/allow-overrides'].orValue('') != 'true' ||
      oldObject != null && oldObject.metadata.?annotations[?'federation.windlass.dev/allow-overrides'].orValue('') == 'true' ||
      authorizer.group('rbac.authorization.k8s.io').resource('roles').namespace(namespaceObject.metadata.name).check('escalate').allowed()
    reason: Forbidden
    message: only a user who may escalate roles can add federation.windlass.dev/allow-overrides to a Role or RoleBinding
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: roles.federation.windlass.dev
spec:
  policyName: roles.federation.windlass.dev
  validationActions: [Deny]
