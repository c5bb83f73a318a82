apiVersion: v1
kind: Pod
metadata: {name: two, labels: {app: two}}
spec:
  terminationGracePeriodSeconds: 0
  containers:
    - {name: a, image: "nginx:1", env: [{name: MODE, value: fast}], ports: [{containerPort: 80}]}
    - {name: b, image: busybox, resources: {requests: {cpu: 100m}, limits: {memory: 64Mi}}}
