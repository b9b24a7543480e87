# The Gateway of all HTTPRoutes.
apiVersion: gateway.networking.k8s.io/v1
kind: GatewayClass
metadata: {name: soak}
spec: {controllerName: windlass.dev/ingress}
---
apiVersion: gateway.networking.k8s.io/v1
kind: Gateway
metadata: {namespace: default, name: soak}
spec:
  gatewayClassName: soak
  listeners: [{name: http, port: 80, protocol: HTTP, allowedRoutes: {namespaces: {from: All}}}]
