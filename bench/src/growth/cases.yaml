# One case for each kind that a component watches. The garbage collector watches all of them.
#
# `added` is the object whose cost is measured, and `among` are those that fill the cluster; by default, the same.
# `setup` is created once. An object without a name gets one. In each string, INDEX is the object's number, and OCTETS is
# that number as two octets of an address. PEM_CERTIFICATE, PEM_KEY, PEM_REQUEST and DER_REQUEST are generated.
# A further case of the same kinds needs a `name`.
parts:
  template: &template
    metadata: {labels: {app: app-INDEX}}
    spec: &podSpec
      containers: [{name: app, image: windlass.local/pause:1}]
  workload: &workload
    replicas: 0
    selector: &selector {matchLabels: {app: app-INDEX}}
    template: *template
  job: &job
    suspend: true
    template:
      spec: {restartPolicy: Never, containers: [{name: app, image: windlass.local/pause:1}]}
  pendingPod: &pendingPod
    apiVersion: v1
    kind: Pod
    metadata: {labels: {app: app-INDEX}}
    spec: {nodeSelector: {pool: none}, containers: [{name: app, image: windlass.local/pause:1}]}
  service: &service
    apiVersion: v1
    kind: Service
    spec: {selector: {app: app-INDEX}, ports: [{port: 80}]}
  backend: &backend
    apiVersion: v1
    kind: Service
    metadata: {name: backend}
    spec: {selector: {app: backend}, ports: [{port: 80}]}
  ingress: &ingress
    apiVersion: networking.k8s.io/v1
    kind: Ingress
    spec:
      rules:
      - host: app-INDEX.example.test
        http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: backend, port: {number: 80}}}}]}
  policy: &policy
    apiVersion: networking.k8s.io/v1
    kind: NetworkPolicy
    spec:
      podSelector: *selector
      ingress: [{from: [{podSelector: {matchLabels: {client: app-INDEX}}}], ports: [{port: 80}]}]
  claim: &claim
    apiVersion: v1
    kind: PersistentVolumeClaim
    spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}
  volume: &volume
    apiVersion: v1
    kind: PersistentVolume
    spec:
      accessModes: [ReadWriteOnce]
      capacity: {storage: 1Gi}
      storageClassName: static
      csi: {driver: example.test, volumeHandle: volume-INDEX}
  tlsSecret: &tlsSecret
    apiVersion: v1
    kind: Secret
    type: kubernetes.io/tls
    stringData: {tls.crt: PEM_CERTIFICATE, tls.key: PEM_KEY}
  wildcardSecret: &wildcardSecret
    apiVersion: v1
    kind: Secret
    metadata: {name: wildcard}
    type: kubernetes.io/tls
    stringData: {tls.crt: PEM_CERTIFICATE, tls.key: PEM_KEY}
  crd: &crd
    apiVersion: apiextensions.k8s.io/v1
    kind: CustomResourceDefinition
    metadata: {name: things.gINDEX.example.test}
    spec:
      group: gINDEX.example.test
      scope: Namespaced
      names: {plural: things, kind: Thing}
      versions: [{name: v1, served: true, storage: true, schema: {openAPIV3Schema: {type: object}}}]
  namespace: &namespace {apiVersion: v1, kind: Namespace}
  node: &node {apiVersion: v1, kind: Node}
  rules: &rules [{apiGroups: [""], resources: [configmaps], resourceNames: [app-INDEX], verbs: [get]}]
  subjects: &subjects [{kind: ServiceAccount, namespace: default, name: app-INDEX}]
  view: &view {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: view}
  matched: &matched [{apiGroups: [gINDEX.example.test], apiVersions: [v1], resources: [things], operations: [CREATE]}]
  webhooks: &webhooks
  - name: app-INDEX.example.test
    clientConfig: {service: {namespace: default, name: app-INDEX}}
    rules: *matched
    sideEffects: None
    admissionReviewVersions: [v1]
  devices: &devices {devices: {requests: [{name: gpu, exactly: {deviceClassName: gpu}}]}}
  gatewayClass: &gatewayClass
    apiVersion: gateway.networking.k8s.io/v1
    kind: GatewayClass
    metadata: {name: windlass}
    spec: {controllerName: windlass.dev/ingress}
  gateway: &gateway
    apiVersion: gateway.networking.k8s.io/v1
    kind: Gateway
    metadata: {name: shared}
    spec:
      gatewayClassName: windlass
      listeners:
      - {name: http, port: 80, protocol: HTTP}
      - {name: tls, port: 8443, protocol: TLS, tls: {mode: Passthrough}}
      - {name: tcp, port: 8000, protocol: TCP}
  routing: &routing [*backend, *gatewayClass, *gateway]
  route: &route
    parentRefs: [{name: shared}]
    hostnames: [app-INDEX.example.test]
    rules: [{backendRefs: [{name: backend, port: 80}]}]

# These CRDs are installed, without schemas, for a case that has an object of their group.
crds:
- {apiVersion: example.test/v1, kind: Widget, plural: widgets}
- {apiVersion: scheduling.x-k8s.io/v1alpha1, kind: PodGroup, plural: podgroups}
- {apiVersion: gateway.networking.k8s.io/v1, kind: BackendTLSPolicy, plural: backendtlspolicies}
- {apiVersion: gateway.networking.k8s.io/v1, kind: GatewayClass, plural: gatewayclasses, scope: Cluster}
- {apiVersion: gateway.networking.k8s.io/v1, kind: Gateway, plural: gateways}
- {apiVersion: gateway.networking.k8s.io/v1, kind: GRPCRoute, plural: grpcroutes}
- {apiVersion: gateway.networking.k8s.io/v1, kind: HTTPRoute, plural: httproutes}
- {apiVersion: gateway.networking.k8s.io/v1, kind: ReferenceGrant, plural: referencegrants}
- {apiVersion: gateway.networking.k8s.io/v1, kind: TCPRoute, plural: tcproutes}
- {apiVersion: gateway.networking.k8s.io/v1, kind: TLSRoute, plural: tlsroutes}

cases:
# Workloads.
- added: *pendingPod
- added: {apiVersion: v1, kind: PodTemplate, template: *template}
- added: {apiVersion: v1, kind: ReplicationController, spec: {replicas: 0, template: *template}}
- added: {apiVersion: apps/v1, kind: ControllerRevision, revision: 1, data: {}}
- added: {apiVersion: apps/v1, kind: Deployment, spec: *workload}
- added: {apiVersion: apps/v1, kind: ReplicaSet, spec: *workload}
- added: {apiVersion: apps/v1, kind: StatefulSet, spec: *workload}
- added:
    apiVersion: apps/v1
    kind: DaemonSet
    spec:
      selector: *selector
      template:
        metadata: {labels: {app: app-INDEX}}
        spec: {nodeSelector: {pool: none}, containers: [{name: app, image: windlass.local/pause:1}]}
- added: {apiVersion: batch/v1, kind: Job, spec: *job}
- added: {apiVersion: batch/v1, kind: CronJob, spec: {schedule: "@yearly", jobTemplate: {spec: *job}}}
- setup: [{apiVersion: apps/v1, kind: Deployment, metadata: {name: idle}, spec: *workload}]
  added:
    apiVersion: autoscaling/v2
    kind: HorizontalPodAutoscaler
    spec: {scaleTargetRef: {apiVersion: apps/v1, kind: Deployment, name: idle}, maxReplicas: 2}
- added: {apiVersion: policy/v1, kind: PodDisruptionBudget, spec: {selector: *selector, minAvailable: 1}}
- added: {apiVersion: scheduling.k8s.io/v1, kind: PriorityClass, value: 1000}
- added: {apiVersion: node.k8s.io/v1, kind: RuntimeClass, handler: runc}
- added: {apiVersion: scheduling.x-k8s.io/v1alpha1, kind: PodGroup, spec: {minMember: 2}}

# Configuration.
- added: *namespace
- added: *node
- added: *tlsSecret
- added: {apiVersion: v1, kind: ConfigMap, data: {key: value}}
- added: {apiVersion: v1, kind: ServiceAccount}
- added: {apiVersion: v1, kind: LimitRange, spec: {limits: [{type: Container, max: {cpu: "8"}}]}}
- added: {apiVersion: v1, kind: ResourceQuota, spec: {hard: {pods: "100"}}}
- added: {apiVersion: coordination.k8s.io/v1, kind: Lease, spec: {holderIdentity: app-INDEX}}
- added: {apiVersion: v1, kind: Event, reason: Tested, involvedObject: {kind: Pod, namespace: default, name: app-INDEX}}
- added: {apiVersion: example.test/v1, kind: Widget, spec: {size: 1}}

# Network.
- added: *service
- added: *policy
- {setup: [*backend], added: *ingress}
- name: Ingress with a shared wildcard certificate
  setup: [*backend, *wildcardSecret]
  added:
    apiVersion: networking.k8s.io/v1
    kind: Ingress
    spec:
      tls: [{hosts: ["*.example.test"], secretName: wildcard}]
      rules:
      - host: app-INDEX.example.test
        http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: backend, port: {number: 80}}}}]}
- name: Ingress with a wildcard host
  setup: [*backend]
  added:
    apiVersion: networking.k8s.io/v1
    kind: Ingress
    spec:
      rules:
      - host: "*.tenant-INDEX.example.test"
        http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: backend, port: {number: 80}}}}]}
- name: Ingress on one host
  setup: [*backend]
  added:
    apiVersion: networking.k8s.io/v1
    kind: Ingress
    spec:
      rules:
      - host: app.example.test
        http: {paths: [{path: /app-INDEX, pathType: Prefix, backend: {service: {name: backend, port: {number: 80}}}}]}
- added: {apiVersion: networking.k8s.io/v1, kind: IngressClass, spec: {controller: example.test/other}}
- added: {apiVersion: v1, kind: Endpoints, subsets: [{addresses: [{ip: 10.250.OCTETS}], ports: [{port: 80}]}]}
- added:
    apiVersion: discovery.k8s.io/v1
    kind: EndpointSlice
    metadata: {labels: {kubernetes.io/service-name: app-INDEX}}
    addressType: IPv4
    endpoints: [{addresses: [10.250.OCTETS]}]
    ports: [{port: 80}]
- added:
    apiVersion: networking.k8s.io/v1
    kind: IPAddress
    metadata: {name: 10.250.OCTETS}
    spec: {parentRef: {group: example.test, resource: things, name: app-INDEX}}
- added: {apiVersion: networking.k8s.io/v1, kind: ServiceCIDR, spec: {cidrs: [11.OCTETS.0/24]}}
- added: {apiVersion: gateway.networking.k8s.io/v1, kind: GatewayClass, spec: {controllerName: windlass.dev/ingress}}
- setup: [*gatewayClass]
  added:
    apiVersion: gateway.networking.k8s.io/v1
    kind: Gateway
    spec: {gatewayClassName: windlass, listeners: [{name: http, port: 80, protocol: HTTP, hostname: app-INDEX.example.test}]}
- {setup: *routing, added: {apiVersion: gateway.networking.k8s.io/v1, kind: HTTPRoute, spec: *route}}
- {setup: *routing, added: {apiVersion: gateway.networking.k8s.io/v1, kind: GRPCRoute, spec: *route}}
- {setup: *routing, added: {apiVersion: gateway.networking.k8s.io/v1, kind: TLSRoute, spec: *route}}
- setup: *routing
  added:
    apiVersion: gateway.networking.k8s.io/v1
    kind: TCPRoute
    spec: {parentRefs: [{name: shared}], rules: [{backendRefs: [{name: backend, port: 80}]}]}
- setup: *routing
  added:
    apiVersion: gateway.networking.k8s.io/v1
    kind: ReferenceGrant
    spec:
      from: [{group: gateway.networking.k8s.io, kind: HTTPRoute, namespace: app-INDEX}]
      to: [{group: "", kind: Service}]
- setup: *routing
  added:
    apiVersion: gateway.networking.k8s.io/v1
    kind: BackendTLSPolicy
    spec:
      targetRefs: [{group: "", kind: Service, name: app-INDEX}]
      validation: {hostname: app-INDEX.example.test, wellKnownCACertificates: System}

# Storage and devices.
- added: *claim
- added: *volume
- added: {apiVersion: storage.k8s.io/v1, kind: StorageClass, provisioner: example.test}
- added: {apiVersion: storage.k8s.io/v1, kind: CSIDriver, spec: {}}
- added: {apiVersion: storage.k8s.io/v1, kind: CSINode, spec: {drivers: []}}
- added: {apiVersion: storage.k8s.io/v1, kind: CSIStorageCapacity, storageClassName: static, capacity: 1Ti}
- added: {apiVersion: storage.k8s.io/v1, kind: VolumeAttributesClass, driverName: example.test, parameters: {iops: "100"}}
- added:
    apiVersion: storage.k8s.io/v1
    kind: VolumeAttachment
    spec: {attacher: example.test, nodeName: cp1, source: {persistentVolumeName: volume-INDEX}}
- added: {apiVersion: resource.k8s.io/v1, kind: DeviceClass, spec: {selectors: [{cel: {expression: device.driver == "gINDEX.example.test"}}]}}
- added: {apiVersion: resource.k8s.io/v1, kind: ResourceClaim, spec: *devices}
- added: {apiVersion: resource.k8s.io/v1, kind: ResourceClaimTemplate, spec: {spec: *devices}}
- added:
    apiVersion: resource.k8s.io/v1
    kind: ResourceSlice
    spec: {driver: example.test, nodeName: cp1, pool: {name: pool-INDEX, generation: 1, resourceSliceCount: 1}, devices: [{name: gpu}]}
- added:
    apiVersion: resource.k8s.io/v1
    kind: DeviceTaintRule
    spec: {deviceSelector: {pool: pool-INDEX}, taint: {key: example.test/broken, effect: NoExecute}}

# Access.
- added: {apiVersion: rbac.authorization.k8s.io/v1, kind: Role, rules: *rules}
- added: {apiVersion: rbac.authorization.k8s.io/v1, kind: ClusterRole, rules: *rules}
- added: {apiVersion: rbac.authorization.k8s.io/v1, kind: RoleBinding, roleRef: *view, subjects: *subjects}
- added: {apiVersion: rbac.authorization.k8s.io/v1, kind: ClusterRoleBinding, roleRef: *view, subjects: *subjects}
- added: {apiVersion: certificates.k8s.io/v1, kind: ClusterTrustBundle, spec: {trustBundle: PEM_CERTIFICATE}}
- added:
    apiVersion: certificates.k8s.io/v1
    kind: CertificateSigningRequest
    spec: {signerName: example.test/signer, usages: [client auth], request: PEM_REQUEST}
- added:
    apiVersion: certificates.k8s.io/v1
    kind: PodCertificateRequest
    spec:
      signerName: example.test/signer
      podName: app-INDEX
      podUID: pod-INDEX
      serviceAccountName: default
      serviceAccountUID: account
      nodeName: cp1
      nodeUID: node
      stubPKCS10Request: DER_REQUEST

# Extensions of the API server.
- added: *crd
- added:
    apiVersion: apiregistration.k8s.io/v1
    kind: APIService
    metadata: {name: v1.gINDEX.example.test}
    spec: {group: gINDEX.example.test, version: v1, groupPriorityMinimum: 1000, versionPriority: 100}
- added: {apiVersion: storagemigration.k8s.io/v1, kind: StorageVersionMigration, spec: {resource: {resource: podtemplates}}}
- added: {apiVersion: admissionregistration.k8s.io/v1, kind: MutatingWebhookConfiguration, webhooks: *webhooks}
- added: {apiVersion: admissionregistration.k8s.io/v1, kind: ValidatingWebhookConfiguration, webhooks: *webhooks}
- added:
    apiVersion: admissionregistration.k8s.io/v1
    kind: ValidatingAdmissionPolicy
    spec: {matchConstraints: {resourceRules: *matched}, validations: [{expression: object.metadata.name != "app-INDEX"}]}
- added:
    apiVersion: admissionregistration.k8s.io/v1
    kind: ValidatingAdmissionPolicyBinding
    spec: {policyName: policy-INDEX, validationActions: [Deny]}
- added:
    apiVersion: admissionregistration.k8s.io/v1
    kind: MutatingAdmissionPolicy
    spec:
      matchConstraints: {resourceRules: *matched}
      reinvocationPolicy: Never
      mutations: [{patchType: ApplyConfiguration, applyConfiguration: {expression: "Object{}"}}]
- added: {apiVersion: admissionregistration.k8s.io/v1, kind: MutatingAdmissionPolicyBinding, spec: {policyName: policy-INDEX}}
- added:
    apiVersion: flowcontrol.apiserver.k8s.io/v1
    kind: FlowSchema
    spec:
      priorityLevelConfiguration: {name: workload-low}
      rules:
      - subjects: [{kind: User, user: {name: app-INDEX}}]
        nonResourceRules: [{verbs: [get], nonResourceURLs: [/metrics]}]
- added:
    apiVersion: flowcontrol.apiserver.k8s.io/v1
    kind: PriorityLevelConfiguration
    spec: {type: Limited, limited: {nominalConcurrencyShares: 0, limitResponse: {type: Reject}}}

# One kind among another that depends on it.
- {added: *service, among: *ingress}
- {added: *tlsSecret, among: *ingress}
- {added: *namespace, among: *policy}
- {added: *pendingPod, among: *policy}
- {added: *pendingPod, among: *service}
- {added: *volume, among: *claim}
- {added: *node, among: *service}
- {added: *service, among: *crd}
