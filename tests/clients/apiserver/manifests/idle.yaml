apiVersion: v1
kind: Pod
metadata: {name: idle, labels: {app: idle}}
spec:
  schedulerName: nobody
  containers:
    - {name: c, image: "nginx:1"}
