# For docker-registry. The address comes from REGISTRY_HTTP_ADDR.
version: 0.1
storage:
  filesystem: {rootdirectory: images}
auth:
  htpasswd: {realm: tutorial, path: htpasswd}
http:
  tls: {certificate: trusted/registry.crt, key: registry.key}
