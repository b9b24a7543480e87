# A pod with a terminal and each kind of local volume, which binds a low port and changes its user.
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: data}
spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Mi}}}
---
apiVersion: v1
kind: Pod
metadata: {name: confined}
spec:
  terminationGracePeriodSeconds: 1
  securityContext: {runAsUser: 0, seLinuxOptions: {level: 's0:c1,c2'}}
  containers:
  - name: main
    image: example/web:1
    tty: true
    command: [sh, -c, httpd -p 80 -u 65534 -h /www && echo started && exec sleep 1000000]
    volumeMounts:
    - {name: config, mountPath: /greeting, subPath: greeting}
    - {name: secret, mountPath: /secret}
    - {name: empty, mountPath: /empty}
    - {name: memory, mountPath: /memory}
    - {name: data, mountPath: /data}
    - {name: host, mountPath: /host}
    - {name: socket, mountPath: /socket}
  volumes:
  - {name: config, configMap: {name: web}}
  - {name: secret, secret: {secretName: web}}
  - {name: empty, emptyDir: {}}
  - {name: memory, emptyDir: {medium: Memory}}
  - {name: data, persistentVolumeClaim: {claimName: data}}
  - {name: host, hostPath: {path: /srv/private}}
  - {name: socket, hostPath: {path: /run/dbus/system_bus_socket}}
