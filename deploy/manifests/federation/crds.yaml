# The kinds of a federation's hub. The controller manager starts its federation controller once the first of them exists.
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  name: members.federation.windlass.dev
spec:
  group: federation.windlass.dev
  scope: Cluster
  names: {kind: Member, plural: members, singular: member, categories: [federation]}
  versions:
  - name: v1alpha1
    served: true
    storage: true
    subresources:
      status: {}
    additionalPrinterColumns:
    - {name: Ready, type: string, jsonPath: '.status.conditions[?(@.type=="Ready")].status'}
    - {name: Nodes, type: integer, jsonPath: .status.readyNodes}
    - {name: CPU Free, type: string, jsonPath: .status.free.cpu}
    - {name: Memory Free, type: string, jsonPath: .status.free.memory}
    - {name: Version, type: string, jsonPath: .status.version}
    - {name: Age, type: date, jsonPath: .metadata.creationTimestamp}
    - {name: Reason, type: string, priority: 1, jsonPath: '.status.conditions[?(@.type=="Ready")].reason'}
    - {name: Server, type: string, priority: 1, jsonPath: .spec.server}
    schema:
      openAPIV3Schema:
        type: object
        description: >-
          A cluster that the hub places objects in. Policies select it by its name and labels. Its credentials are in the
          Secret of the same name in the namespace windlass-federation.
        required: [spec]
        properties:
          metadata:
            type: object
            properties:
              name: {type: string, maxLength: 63, pattern: '^[a-z0-9]([-a-z0-9]*[a-z0-9])?$'}
          spec:
            type: object
            required: [server, clusterID]
            properties:
              server:
                type: string
                description: The URL of its API server.
                maxLength: 2048
                pattern: '^https://[^\s/?#@]+(/[^\s?#]*)?$'
              clusterID:
                type: string
                description: The UID of its namespace kube-system. The hub writes to no other cluster at that URL.
                minLength: 1
                maxLength: 128
          status:
            type: object
            properties:
              conditions:
                type: array
                description: Ready and CredentialsRenewed.
                x-kubernetes-list-type: map
                x-kubernetes-list-map-keys: [type]
                items:
                  type: object
                  required: [type, status]
                  properties:
                    type: {type: string}
                    status: {type: string, enum: ["True", "False", Unknown]}
                    reason: {type: string}
                    message: {type: string}
                    observedGeneration: {type: integer, format: int64}
                    lastTransitionTime: {type: string, format: date-time}
              version: {type: string}
              nodes: {type: integer}
              readyNodes: {type: integer}
              free:
                type: object
                description: What pods have not requested of the nodes that are ready, schedulable and untainted.
                properties:
                  cpu: {type: string}
                  memory: {type: string}
                  pods: {type: string}
              credentialsExpire: {type: string, format: date-time}
              namespaces:
                type: array
                description: The hub's namespaces that have objects in it, kept so that they are removed after a namespace is deleted.
                items: {type: string}
              collections:
                type: array
                description: Where it has copies of kinds that the hub watches only on demand, as namespace/Kind.
                items: {type: string}
---
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  name: placementpolicies.federation.windlass.dev
spec:
  group: federation.windlass.dev
  scope: Namespaced
  names: {kind: PlacementPolicy, plural: placementpolicies, singular: placementpolicy, shortNames: [pp], categories: [federation]}
  versions:
  - name: v1alpha1
    served: true
    storage: true
    subresources:
      status: {}
    additionalPrinterColumns:
    - {name: Strategy, type: string, jsonPath: .spec.replicas.strategy}
    - {name: Templates, type: integer, jsonPath: .status.templates}
    - {name: Accepted, type: string, jsonPath: '.status.conditions[?(@.type=="Accepted")].status'}
    - {name: Age, type: date, jsonPath: .metadata.creationTimestamp}
    schema:
      openAPIV3Schema:
        type: object
        description: Which templates of its namespace go to which members. Of several policies that select a template, the oldest wins.
        required: [spec]
        properties:
          spec:
            type: object
            required: [resources]
            x-kubernetes-validations:
            - rule: >-
                self.replicas.strategy == 'Duplicate' || !has(self.overrides) ||
                self.overrides.all(o, o.patch.all(p, p.path != '/spec' && p.path != '/spec/replicas'))
              fieldPath: .overrides
              message: a patch must not change /spec/replicas, or all of /spec, while spec.replicas.strategy divides the replicas
            properties:
              resources:
                type: array
                description: The templates. An entry with only a kind selects all of that kind.
                minItems: 1
                maxItems: 64
                items:
                  type: object
                  required: [kind]
                  properties:
                    group: &group
                      type: string
                      description: The kind's API group. Needed only if several groups have a kind of that name.
                      maxLength: 253
                      pattern: '^([a-z0-9]([-a-z0-9.]*[a-z0-9])?)?$'
                    kind: &kind
                      type: string
                      description: A namespaced kind, such as Deployment, or "*" for all.
                      maxLength: 63
                      pattern: '^([*]|[A-Z][-A-Za-z0-9]*)$'
                      x-kubernetes-validations:
                      - rule: "!(self in ['ClusterRole', 'ClusterRoleBinding', 'CustomResourceDefinition', 'PersistentVolume', 'StorageClass'])"
                        message: only namespaced kinds can be placed
                      - rule: self != 'HorizontalPodAutoscaler'
                        message: an autoscaler needs no policy, since it stays on the hub and scales its target in all members
                    name: &name {type: string, minLength: 1, maxLength: 253, pattern: '^[^\s/%*]+$'}
                    labelSelector: &selector
                      type: object
                      properties:
                        matchLabels:
                          type: object
                          maxProperties: 16
                          additionalProperties: &value
                            {type: string, maxLength: 63, pattern: '^([A-Za-z0-9]([-A-Za-z0-9_.]*[A-Za-z0-9])?)?$'}
                          x-kubernetes-validations:
                          - rule: >-
                              self.all(key, key.matches('^([a-z0-9]([-a-z0-9.]{0,251}[a-z0-9])?/)?[A-Za-z0-9]([-A-Za-z0-9_.]{0,61}[A-Za-z0-9])?$'))
                            message: every key must be a label key, such as region or example.com/region
                        matchExpressions:
                          type: array
                          maxItems: 16
                          items:
                            type: object
                            required: [key, operator]
                            x-kubernetes-validations:
                            - rule: (self.operator in ['In', 'NotIn']) == (has(self.values) && size(self.values) > 0)
                              fieldPath: .values
                              message: In and NotIn need values; Exists and DoesNotExist take none
                            properties:
                              key:
                                type: string
                                maxLength: 317
                                pattern: '^([a-z0-9]([-a-z0-9.]{0,251}[a-z0-9])?/)?[A-Za-z0-9]([-A-Za-z0-9_.]{0,61}[A-Za-z0-9])?$'
                              operator: {type: string, enum: [In, NotIn, Exists, DoesNotExist]}
                              values: {type: array, maxItems: 256, items: *value}
              clusters: &clusters
                type: object
                description: The members that have one of the names and match the selector. What is left out selects all.
                properties:
                  names:
                    type: array
                    minItems: 1
                    maxItems: 256
                    x-kubernetes-list-type: set
                    items: &member {type: string, maxLength: 63, pattern: '^[a-z0-9]([-a-z0-9]*[a-z0-9])?$'}
                  labelSelector: *selector
              replicas:
                type: object
                description: How the replicas of Deployments, StatefulSets, ReplicaSets and ReplicationControllers are spread. Other kinds are always duplicated.
                default: {}
                x-kubernetes-validations:
                - rule: "!has(self.weights) || self.strategy == 'Weighted'"
                  fieldPath: .weights
                  message: weights need the strategy Weighted
                properties:
                  strategy: {type: string, enum: [Duplicate, Weighted, FreeCapacity], default: Duplicate}
                  weights:
                    type: array
                    description: A member that is not listed weighs 1. One that weighs 0 gets replicas only if no other can.
                    maxItems: 256
                    x-kubernetes-list-type: map
                    x-kubernetes-list-map-keys: [cluster]
                    items:
                      type: object
                      required: [cluster, weight]
                      properties:
                        cluster: *member
                        weight: {type: integer, format: int32, minimum: 0, maximum: 1000000}
              overrides:
                type: array
                description: >-
                  Changes to what some members get, applied in order. One without a kind applies to all that the policy selects,
                  and not to the ConfigMaps, Secrets and ServiceAccounts that follow, nor to Pods, ReplicaSets, ReplicationControllers
                  and granted kinds. A granted kind needs its group, and the template needs the annotation
                  federation.windlass.dev/allow-overrides=true.
                maxItems: 64
                items:
                  type: object
                  required: [clusters, patch]
                  x-kubernetes-validations:
                  - rule: "!has(self.group) || has(self.kind)"
                    fieldPath: .group
                    message: a group needs a kind
                  properties:
                    clusters: *clusters
                    group: *group
                    kind: *kind
                    name: *name
                    patch:
                      type: array
                      description: A JSON Patch (RFC 6902).
                      minItems: 1
                      maxItems: 32
                      items:
                        type: object
                        required: [op, path]
                        x-kubernetes-validations:
                        - rule: (self.op in ['move', 'copy']) == has(self.from)
                          fieldPath: .from
                          message: move and copy need from; other operations take none
                        # CEL cannot see a field that has no type.
                        anyOf:
                        - required: [value]
                        - properties:
                            op: {enum: [remove, move, copy]}
                        properties:
                          op: {type: string, enum: [add, remove, replace, move, copy, test]}
                          path: &pointer
                            type: string
                            maxLength: 256
                            pattern: '^(/([^/~]|~[01])*)+$'
                            x-kubernetes-validations:
                            - rule: "!self.matches('^/(apiVersion|kind|status|metadata)(/|$)') || self.matches('^/metadata/(labels|annotations)(/|$)')"
                              message: must not be in apiVersion, kind, status, or metadata other than labels and annotations
                            - rule: "!self.matches('^/metadata/[a-z]+/federation[.]windlass[.]dev~1')"
                              message: must not be a label or annotation of federation.windlass.dev
                          from: *pointer
                          value: {x-kubernetes-preserve-unknown-fields: true}
              failover:
                type: object
                default: {}
                properties:
                  tolerationSeconds:
                    type: integer
                    format: int32
                    minimum: 0
                    default: 60
                    description: How long a member may be lost before its share of divided replicas starts elsewhere.
                  stabilizationSeconds:
                    type: integer
                    format: int32
                    minimum: 0
                    default: 60
                    description: How long a member that returned must be ready before the replacements of its replicas are removed.
                  moveClaims:
                    type: boolean
                    default: false
                    description: Whether workloads with PersistentVolumeClaims move too. Their data does not.
          status:
            type: object
            properties:
              observedGeneration: {type: integer, format: int64}
              templates: {type: integer, description: How many templates it places.}
              conditions:
                type: array
                description: Accepted; Overruled while an older policy selects some of its templates; UnknownKind while it names a kind that the hub lacks.
                x-kubernetes-list-type: map
                x-kubernetes-list-map-keys: [type]
                items:
                  type: object
                  required: [type, status]
                  properties:
                    type: {type: string}
                    status: {type: string, enum: ["True", "False", Unknown]}
                    reason: {type: string}
                    message: {type: string}
                    observedGeneration: {type: integer, format: int64}
                    lastTransitionTime: {type: string, format: date-time}
---
# It has no status subresource: only the hub writes it, and creates it with one request.
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  name: placements.federation.windlass.dev
spec:
  group: federation.windlass.dev
  scope: Namespaced
  names: {kind: Placement, plural: placements, singular: placement, categories: [federation]}
  versions:
  - name: v1alpha1
    served: true
    storage: true
    additionalPrinterColumns:
    - {name: Kind, type: string, jsonPath: .status.resource.kind}
    - {name: Template, type: string, jsonPath: .status.resource.name}
    - {name: Policy, type: string, jsonPath: .status.policy}
    - {name: Clusters, type: string, jsonPath: .status.summary}
    - {name: Ready, type: string, jsonPath: .status.ready}
    - {name: Status, type: string, jsonPath: '.status.conditions[?(@.type=="Ready")].reason'}
    - {name: Age, type: date, jsonPath: .metadata.creationTimestamp}
    schema:
      openAPIV3Schema:
        type: object
        description: Where one template is placed, and how it fares there. Written by the hub.
        properties:
          status:
            type: object
            properties:
              resource:
                type: object
                properties:
                  kind: {type: string}
                  name: {type: string}
                  generation: {type: integer, format: int64, description: The template's generation that this status is about.}
              policy: {type: string}
              summary: {type: string}
              ready: {type: string, description: "Ready and desired replicas, or for other kinds up-to-date and selected members."}
              clusters:
                type: array
                items:
                  type: object
                  required: [name, state]
                  properties:
                    name: {type: string}
                    replicas: {type: integer, description: The replicas that are assigned to it.}
                    readyReplicas: {type: integer}
                    state: {type: string, enum: [Applied, Pending, Conflict, Failed, Lost, Surplus]}
                    message: {type: string}
              divided: {type: boolean, description: Whether the members' replicas are shares of the template's.}
              conditions:
                type: array
                x-kubernetes-list-type: map
                x-kubernetes-list-map-keys: [type]
                items:
                  type: object
                  required: [type, status]
                  properties:
                    type: {type: string}
                    status: {type: string, enum: ["True", "False", Unknown]}
                    reason: {type: string}
                    message: {type: string}
                    observedGeneration: {type: integer, format: int64}
                    lastTransitionTime: {type: string, format: date-time}
