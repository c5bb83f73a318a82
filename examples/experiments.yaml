# The server of docs/experiments.md: one nginx, which stays away from the host of the pod `client`.
apiVersion: apps/v1
kind: Deployment
metadata:
  name: web
spec:
  selector:
    matchLabels: {app: web}
  template:
    metadata:
      labels: {app: web}
    spec:
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels: {run: client}
      containers:
        - name: nginx
          image: nginx
          imagePullPolicy: IfNotPresent
          readinessProbe:
            tcpSocket: {port: 80}
            periodSeconds: 2
          lifecycle:
            preStop:
              sleep: {seconds: 5}
---
apiVersion: v1
kind: Service
metadata:
  name: web
spec:
  type: LoadBalancer
  loadBalancerClass: wherry.io/nodes
  clusterIP: 10.96.0.80
  selector: {app: web}
  ports:
    - {port: 8080, targetPort: 80, nodePort: 30080}
