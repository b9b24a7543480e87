# Cases on a request's path, in the format of ../cases.yaml. `sockets` and `accepts` are the results of probes, which
# otherwise fail, and `report` is what the API server says of the first object. `from` names the client, `log` is every container's log, and `waits` diagnoses as `apply --wait` does.
parts:
- &ready {podIPs: [{ip: 10.244.1.5}], conditions: [{type: Ready, status: "True"}], containerStatuses: [{name: c, ready: true, state: {running: {startedAt: 900 ago}}}]}
- &pod {id: Pod/p, metadata: {labels: {app: a}}, spec: {nodeName: n1, containers: [{name: c, ports: [{name: http, containerPort: 8080, protocol: TCP}]}]}, status: *ready}
- &service {id: Service/s, spec: {clusterIP: 10.96.0.2, selector: {app: a}, ports: [{port: 80, targetPort: 8080, protocol: TCP}]}}
- &slice {id: EndpointSlice.discovery.k8s.io/s, metadata: {labels: {kubernetes.io/service-name: s}}, endpoints: [{}]}
- &rules {ingressClassName: windlass, rules: [{host: h, http: {paths: [{path: /, backend: {service: {name: s, port: {number: 80}}}}]}}]}
- &ingress {id: Ingress.networking.k8s.io/i, spec: *rules, status: &address {loadBalancer: {ingress: [{}]}}}
- &class {id: IngressClass.networking.k8s.io/windlass, spec: {controller: windlass.dev/ingress}}
- &replica {id: EndpointSlice.discovery.k8s.io/cp, namespace: windlass-ingress, metadata: {labels: {kubernetes.io/service-name: windlass-ingress}}, endpoints: [{nodeName: cp}]}
- &node {id: Node/cp, spec: {podCIDRs: [10.244.0.0/24]}, status: {addresses: [{type: InternalIP, address: 192.0.2.1}]}}
- &anonymous {id: Namespace/windlass-ingress, metadata: {labels: &own {kubernetes.io/metadata.name: windlass-ingress}}}
- &identity {id: Namespace/windlass-ingress, metadata: {labels: *own, annotations: {windlass.dev/network-policy-peers: '[{"namespace":"windlass-ingress"},{"namespace":"ingress-nginx"}]'}}}
- &deny {id: &policy NetworkPolicy.networking.k8s.io/np, spec: {policyTypes: [Ingress]}}
- &selecting {id: NetworkPolicy.networking.k8s.io/allow, spec: {policyTypes: [Ingress], ingress: [{from: [{namespaceSelector: {matchLabels: *own}}], ports: [{port: http}]}]}}
- &neighbours {id: *policy, spec: {policyTypes: [Ingress], ingress: [{from: [{podSelector: {}}]}]}}
- &client {id: Pod/client, namespace: other, status: *ready}
- &crashing {id: Pod/p, spec: {nodeName: n1, containers: [{name: c}, {name: d}]}, status: {containerStatuses: [{name: c, state: {terminated: {exitCode: 1}}}]}}
- &route {parentRefs: [{name: g}], rules: [{backendRefs: [{name: s, port: 80}]}]}
- &plain {isBuiltIn: true, ingress: {isComplete: true, readyReplicas: 1, onlyNode: cp}}
- &peers {isBuiltIn: true, ingress: {isComplete: true, readyReplicas: 1, policyPeers: [{namespace: windlass-ingress, namespaceLabels: *own}, {namespace: ingress-nginx, namespaceLabels: {kubernetes.io/metadata.name: ingress-nginx}}]}}
cases:
- {name: a port that cannot be probed, is: Unknown, forbidden: [probes], shows: ["Could not read:", "listener on port 8080/TCP"], objects: &site [*service, *slice, *pod]}
- {name: a listener needs no connection, is: Healthy, sockets: [{ip: "::", port: 8080, protocol: TCP}], accepts: [false], objects: *site}
- {name: an IPv4 listener behind an IPv4 Service, is: Healthy, sockets: &ipv4 [{ip: 0.0.0.0, port: 8080, protocol: TCP}], accepts: [false], objects: *site}
- {name: an IPv4 listener behind an IPv6 Service, is: Broken IPv4Only, sockets: *ipv4, accepts: [false], shows: ["listen on ::."], objects: [{id: Service/s, spec: {clusterIP: "fd00::2", selector: {app: a}, ports: [{port: 80, targetPort: 8080, protocol: TCP}]}}, *slice, *pod]}
- {name: a redirected port, is: Healthy, sockets: [], accepts: [true], objects: *site}
- {name: an image without cat, is: Broken NotListening, accepts: [false], shows: [a connection was refused, unknown], hides: [Remedy], objects: *site}
- {name: another protocol, is: Broken NotListening, sockets: [{ip: "::", port: 8080, protocol: UDP}], shows: [edit service s], objects: *site}
- {name: apply waits for no traffic, is: Healthy, waits: true, accepts: [false], objects: [*service, *slice, *pod, *deny]}
- {name: the ingress with an identity, report: *peers, is: Broken BlockedByPolicy, shows: ['"np"', metadata.name=windlass-ingress], objects: [*ingress, *service, *slice, *pod, *class, *replica, *node, *identity, *neighbours]}
- {name: policies add up, report: *peers, is: Healthy, objects: [*ingress, *service, *slice, *pod, *class, *replica, *node, *identity, *deny, *selecting]}
- {name: the ingress without an identity, report: *plain, is: Broken BlockedByPolicy, shows: ["ipBlocks with [10.244.0.1, 192.0.2.1]"], objects: [*ingress, *service, *slice, *pod, *class, *replica, *node, *anonymous, *selecting]}
- name: an alias of the ingress
  report: *peers
  is: Healthy
  objects: [*ingress, *service, *slice, *pod, *class, *replica, *node, *identity, {id: *policy, spec: {policyTypes: [Ingress], ingress: [{from: [{namespaceSelector: {matchLabels: {kubernetes.io/metadata.name: ingress-nginx}}}]}]}}]
- name: an ipBlock and a range of ports
  report: *plain
  is: Healthy
  objects: [*ingress, *service, *slice, *pod, *class, *replica, *node, *anonymous, {id: *policy, spec: {policyTypes: [Ingress], ingress: [{from: [{ipBlock: {cidr: 192.0.2.0/24}}], ports: [{port: 8000, endPort: 9000}]}]}}]
- name: a pod on the node of the ingress
  report: *plain
  is: Healthy
  objects: [*ingress, *service, *slice, {id: Pod/p, metadata: {labels: {app: a}}, spec: {nodeName: cp}, status: *ready}, *class, *replica, *node, *anonymous, *deny]
- {name: another controller, is: Healthy, shows: ['whether NetworkPolicy "np" admits the client'], objects: [*ingress, *service, *slice, *pod, *class, *neighbours]}
- {name: a client in another namespace, is: Broken BlockedByPolicy, from: client, shows: [with a namespaceSelector], objects: [*service, *slice, *pod, *neighbours, *client]}
- name: an excepted client
  is: Broken BlockedByPolicy
  from: client
  objects: [*service, *slice, *pod, *client, {id: *policy, spec: {policyTypes: [Ingress], ingress: [{from: [{ipBlock: {cidr: 0.0.0.0/0, except: [10.0.0.0/8]}}]}]}}]
- {name: DNS over TCP only, is: Unknown DNSBlocked, objects: [*pod, {id: *policy, spec: {policyTypes: [Egress], egress: [{ports: [{port: 53}]}]}}]}
- {name: a server without egress, is: Healthy, shows: ['DNS or other egress, which NetworkPolicy "np" blocks'], objects: [*pod, {id: *policy, spec: {policyTypes: [Egress]}}]}
- {name: a DNS cache on the node, is: Healthy, objects: [*pod, {id: Service/kube-dns, namespace: kube-system}, {id: *policy, spec: {policyTypes: [Egress], egress: [{to: [{ipBlock: {cidr: 169.254.20.10/32}}]}]}}]}
- {name: a default address that is not used, is: Healthy, shows: ['needs "jaeger"'], objects: [{id: Pod/c, spec: {nodeName: n1, containers: [{args: ["http://jaeger:4317"]}]}, status: *ready}]}
- name: a spare port beside one that works
  is: Unknown NotListening
  sockets: [{ip: "::", port: 8080, protocol: TCP}]
  objects: [{id: Service/s, spec: {selector: {app: a}, ports: [{targetPort: 8080, protocol: TCP}, {targetPort: 443, protocol: TCP}]}}, *slice, *pod]
- name: the usual rule for DNS
  is: Healthy
  objects: [*pod, {id: *policy, spec: {policyTypes: [Egress], egress: [{to: [{namespaceSelector: {}, podSelector: {matchLabels: {k8s-app: kube-dns}}}], ports: [{port: 53, protocol: UDP}]}]}}]
- {name: a client that calls the targetPort, is: Unknown ServicePort, objects: [{id: Pod/c, spec: {nodeName: n1, containers: [{args: ["s:8080"]}]}, status: *ready}, *service]}
- {name: a name outside the cluster, is: Broken CrashLoop, log: "wget: bad address 'example.com'", objects: [*crashing]}
- {name: two containers on one port, is: Broken PortInUse CrashLoop, log: "bind: Address already in use", objects: [*crashing]}
- name: the ingress has given the rule to another
  is: Broken RuleConflict
  report: {isBuiltIn: true, ingress: {isComplete: true, readyReplicas: 1, problems: [{reason: RuleConflict, impact: Failure, message: taken}]}}
  objects: &routed [*ingress, *service, *slice, *pod]
- {name: an ingress that does not report, is: Unknown, report: {isBuiltIn: true, ingress: {readyReplicas: 1}}, objects: *routed}
- {name: an ingress without replicas, is: Broken IngressDown, report: {isBuiltIn: true, ingress: {isComplete: true, readyReplicas: 0}}, objects: *routed}
- name: an application that responds with errors
  is: Broken RequestsFail
  report: {isBuiltIn: true, ingress: {isComplete: true, readyReplicas: 1, failures: [{time: 5 ago, count: 3, status: 500, request: GET /, backend: "ns/s:80", endpoint: "10.244.1.5:8080"}]}}
  shows: [the last 3 requests failed, unknown]
  hides: [Remedy]
  objects: *routed
- name: errors of long ago
  is: Healthy
  report: {isBuiltIn: true, ingress: {isComplete: true, readyReplicas: 1, failures: [{time: 900 ago, count: 3, status: 500, request: GET /, backend: "ns/s:80"}]}}
  objects: *routed
- {name: a warning of the controller, is: Unknown Warning, objects: [*ingress, *service, *slice, *pod, *class, {about: Ingress.networking.k8s.io/i, type: Warning, reason: InvalidPath}]}
- {name: a Secret without a certificate, is: Broken InvalidCertificate, objects: [{id: Ingress.networking.k8s.io/i, spec: {tls: [{secretName: t}]}, status: *address}, {id: Secret/t}]}
- {name: a route without its Gateway, is: Broken MissingGateway MissingBackend, objects: [{id: HTTPRoute.gateway.networking.k8s.io/r, spec: *route}]}
- name: a route leads to the pod
  is: Broken Condition NotListening
  accepts: [false]
  shows: [allowedRoutes, httproute/r -> service/s -> pod/p]
  objects:
  - {id: HTTPRoute.gateway.networking.k8s.io/r, spec: *route, status: {parents: [{conditions: [{type: Accepted, status: "False", reason: NotAllowedByListeners}]}]}}
  - {id: Gateway.gateway.networking.k8s.io/g}
  - *service
  - *slice
  - *pod
- name: a headless Service with two ports
  is: Unknown HeadlessPort
  sockets: [{ip: "::", port: 8080, protocol: TCP}]
  objects: [{id: Service/s, spec: {clusterIP: None, selector: {app: a}, ports: [{port: 80, targetPort: 8080, protocol: TCP}]}}, *slice, *pod]
- name: a redirect to the same URL
  is: Broken RequestsFail
  report: {isBuiltIn: true, ingress: {isComplete: true, readyReplicas: 1, failures: [{time: 5 ago, count: 9, status: 307, error: redirect loop, request: GET /, backend: "ns/s:80"}]}}
  shows: [redirected to its own URL]
  objects: *routed
- {name: a certificate that may not be read, is: Unknown, forbidden: [Secret], objects: [{id: Ingress.networking.k8s.io/i, spec: {tls: [{secretName: t}]}, status: *address}]}
- name: errors beside requests that succeed
  is: Healthy
  report: {isBuiltIn: true, ingress: {isComplete: true, readyReplicas: 1, failures: [{recent: &errors {time: 5 ago, lastSuccess: 2 ago, count: 20, status: 500, request: GET /cart, backend: "ns/s:80", endpoint: "10.244.1.5:8080"}}]}}
  shows: ["some requests to service/s got 500", "20 in all; 5s ago, GET /cart got 500", pod/p got]
  objects: *routed
- name: a streak is not noted again
  is: Broken RequestsFail
  report: {isBuiltIn: true, ingress: {isComplete: true, readyReplicas: 1, failures: [*errors, {recent: *errors}]}}
  hides: [Note]
  objects: *routed
- name: an annotation has its whole name
  is: Unknown RequestsFail
  report: {isBuiltIn: true, ingress: {isComplete: true, readyReplicas: 1, failures: [{time: 5 ago, count: 1, status: 413, error: request body too large, backend: "ns/s:80"}]}}
  shows: [nginx.ingress.kubernetes.io/proxy-body-size]
  objects: *routed
- {name: an address whose class is gone, is: Broken MissingIngressClass, report: &removed {isBuiltIn: false, ingress: {readyReplicas: 0}}, objects: *routed}
- name: an address that the built-in ingress has left, for a user who may not read classes
  is: Broken MissingIngressClass
  report: *removed
  forbidden: [IngressClass.networking.k8s.io]
  objects: [{id: Ingress.networking.k8s.io/i, metadata: {managedFields: [{manager: windlass-ingress, subresource: status}]}, spec: *rules, status: *address}, *service, *slice, *pod]
- {name: another controller's address for that user, is: Healthy, report: *removed, forbidden: [IngressClass.networking.k8s.io], objects: *routed}
- name: a survey only notes a spare port
  is: Healthy
  survey: true
  sockets: [{ip: "::", port: 8080, protocol: TCP}]
  shows: ["Note: service/s: nothing listens on port 443"]
  objects: [{id: Service/s, spec: {selector: {app: a}, ports: [{targetPort: 8080, protocol: TCP}, {targetPort: 443, protocol: TCP}]}}, *slice, *pod]
- {name: an Ingress says what it serves, is: Healthy, report: *plain, shows: ["only the hosts [h], at the paths [/]", requests by address], objects: *routed}
- name: an Ingress for any host
  is: Healthy
  report: *plain
  shows: [serves any host]
  hides: [by address]
  objects: [{id: Ingress.networking.k8s.io/i, spec: {defaultBackend: {service: {name: s, port: {number: 80}}}}, status: *address}, *service, *slice, *pod]
- name: a route says what it serves
  is: Healthy
  shows: ["only the hosts [h], at the paths [/a]"]
  objects: [{id: HTTPRoute.gateway.networking.k8s.io/r, spec: {hostnames: [h], rules: [{matches: [{path: {value: /a}}]}]}, status: {parents: [{}]}}]
- name: a request that any site gets
  is: Healthy
  report: {isBuiltIn: true, ingress: {isComplete: true, readyReplicas: 1, failures: [{recent: {time: 5 ago, lastSuccess: 2 ago, count: 2, status: 404, request: GET h/favicon.ico, backend: "ns/s:80"}}]}}
  hides: [Note]
  objects: *routed
