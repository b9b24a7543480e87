# A namespace with two pods that respond with its name, behind a load balancer, an Ingress and an HTTPRoute.
apiVersion: v1
kind: Namespace
metadata: {name: SITE}
---
apiVersion: v1
kind: ConfigMap
metadata: {namespace: SITE, name: web}
data: {index.html: SITE}
---
apiVersion: v1
kind: Secret
metadata: {namespace: SITE, name: web}
stringData: {key: SITE}
---
apiVersion: apps/v1
kind: Deployment
metadata: {namespace: SITE, name: web}
spec:
  replicas: 2
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web, site: SITE}}
    spec:
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
          - {topologyKey: kubernetes.io/hostname, labelSelector: {matchLabels: {app: web}}}
      # The longer faults evict these pods.
      tolerations: [{key: node.kubernetes.io/unreachable, operator: Exists, effect: NoExecute, tolerationSeconds: 5}]
      containers:
      - name: web
        image: busybox:1
        command: [sh, -c, "trap exit TERM; httpd -f -h /www & wait"]
        readinessProbe: {httpGet: {port: 80}, periodSeconds: 2, timeoutSeconds: 30}
        volumeMounts:
        - {name: page, mountPath: /www/index.html, subPath: index.html}
        - {name: secret, mountPath: /secret}
        - {name: scratch, mountPath: /scratch}
      volumes:
      - {name: page, configMap: {name: web}}
      - {name: secret, secret: {secretName: web}}
      - {name: scratch, emptyDir: {medium: Memory}}
---
apiVersion: v1
kind: Service
metadata: {namespace: SITE, name: web}
spec: {type: LoadBalancer, selector: {app: web}, ports: [{port: 80}]}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {namespace: SITE, name: web}
spec: {podSelector: {}, ingress: [{ports: [{port: 80}]}, {from: [{podSelector: {}}]}]}
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {namespace: SITE, name: web}
spec:
  rules:
  - host: SITE.test
    http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: web, port: {number: 80}}}}]}
---
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {namespace: SITE, name: web}
spec:
  parentRefs: [{namespace: default, name: soak}]
  hostnames: [SITE.test]
  rules: [{backendRefs: [{name: web, port: 80}]}]
