# Mounts this machine's /usr and the scenario's packages into every pod, so that a stand-in image needs no copy of them.
# An emptyDir covers the image's /root, whose mode 0700 would hide packages below it from other users.
apiVersion: admissionregistration.k8s.io/v1
kind: MutatingAdmissionPolicy
metadata: {name: mount-packages}
spec:
  matchConstraints:
    resourceRules:
    - {apiGroups: [""], apiVersions: [v1], operations: [CREATE], resources: [pods]}
  failurePolicy: Fail
  reinvocationPolicy: Never
  mutations:
  - patchType: ApplyConfiguration
    applyConfiguration:
      expression: |
        Object{spec: Object.spec{
          volumes: [
            Object.spec.volumes{name: "root-home", emptyDir: Object.spec.volumes.emptyDir{}},
            Object.spec.volumes{name: "usr", hostPath: Object.spec.volumes.hostPath{path: "/usr", type: "Directory"}},
            Object.spec.volumes{name: "packages", hostPath: Object.spec.volumes.hostPath{path: "@PREFIX@", type: "Directory"}}
          ],
          containers: object.spec.containers.map(container, Object.spec.containers{
            name: container.name,
            volumeMounts: [
              Object.spec.containers.volumeMounts{name: "root-home", mountPath: "/root"},
              Object.spec.containers.volumeMounts{name: "usr", mountPath: "/usr", readOnly: true},
              Object.spec.containers.volumeMounts{name: "packages", mountPath: "@PREFIX@", readOnly: true}
            ]
          })
        }}
---
apiVersion: admissionregistration.k8s.io/v1
kind: MutatingAdmissionPolicyBinding
metadata: {name: mount-packages}
spec: {policyName: mount-packages}
