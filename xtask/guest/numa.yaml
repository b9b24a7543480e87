# NUMA node 0 has CPU 1 to give out, and node 1 has CPUs 2 and 3.
apiVersion: v1
kind: Pod
metadata: {name: wide, labels: {pod: wide}}
spec:
  nodeName: guest1
  containers: [{name: main, image: 'example/web:1', resources: {limits: {cpu: 3, memory: 64Mi}}}]
---
apiVersion: v1
kind: Pod
metadata: {name: aligned, labels: {pod: aligned}}
spec:
  nodeName: guest1
  containers:
  - {name: first, image: 'example/web:1', resources: {limits: {cpu: 1, memory: 64Mi}}}
  - {name: second, image: 'example/web:1', command: [sleep, '1000000'], resources: {limits: {cpu: 1, memory: 64Mi}}}
---
apiVersion: v1
kind: Pod
metadata: {name: burstable, labels: {pod: burstable}}
spec:
  nodeName: guest1
  containers:
  - name: main
    image: example/web:1
    resources: {requests: {cpu: 100m, memory: 512Mi}, limits: {cpu: 800m, memory: 1Gi}}
