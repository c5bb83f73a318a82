apiVersion: v1
kind: Pod
metadata: {name: wrong}
spec:
  restartPolicy: Sometimes
  containers:
    - {name: a, image: "nginx:1", ports: [{containerPort: 70000}]}
    - {name: a}
