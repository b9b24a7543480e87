# Works around https://github.com/dask/dask-kubernetes/issues/968: the operator can overwrite Running with a stale Pending.
# A cluster behind a LoadBalancer is excluded, since it is rightly Pending again when it loses its address.
# The operator logs a harmless "Merge-patching finished with inconsistencies" when the policy applies.
# Remove it once the operator has https://github.com/dask/dask-kubernetes/pull/977.
apiVersion: admissionregistration.k8s.io/v1
kind: MutatingAdmissionPolicy
metadata: {name: dask-keep-running}
spec:
  matchConstraints:
    resourceRules:
    - {apiGroups: [kubernetes.dask.org], apiVersions: [v1], operations: [UPDATE], resources: [daskclusters]}
  matchConditions:
  - name: running-to-pending
    expression: oldObject.?status.?phase.orValue("") == "Running" && object.?status.?phase.orValue("") == "Pending"
  - name: no-load-balancer
    expression: object.?spec.?scheduler.?service.?type.orValue("") != "LoadBalancer"
  failurePolicy: Fail
  reinvocationPolicy: Never
  mutations:
  - patchType: JSONPatch
    jsonPatch:
      expression: '[JSONPatch{op: "replace", path: "/status/phase", value: "Running"}]'
---
apiVersion: admissionregistration.k8s.io/v1
kind: MutatingAdmissionPolicyBinding
metadata: {name: dask-keep-running}
spec: {policyName: dask-keep-running}
