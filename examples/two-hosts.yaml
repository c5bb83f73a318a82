# For docs/vagrant.md: a web server on each host that answers with the host's name, a Service before
# them, and a client on `node` that asks the Service every second.
apiVersion: apps/v1
kind: DaemonSet
metadata: {name: web}
spec:
  selector:
    matchLabels: {app: web}
  template:
    metadata:
      labels: {app: web}
    spec:
      terminationGracePeriodSeconds: 1
      containers:
        - name: web
          image: busybox
          imagePullPolicy: IfNotPresent
          command: [sh, -c, 'mkdir -p /www; echo "$HOST" > /www/index.html; exec httpd -f -p 8080 -h /www']
          env:
            - name: HOST
              valueFrom: {fieldRef: {fieldPath: spec.nodeName}}
          readinessProbe:
            tcpSocket: {port: 8080}
            periodSeconds: 2
---
apiVersion: v1
kind: Service
metadata: {name: web}
spec:
  selector: {app: web}
  ports: [{port: 80, targetPort: 8080}]
---
apiVersion: v1
kind: Pod
metadata: {name: client}
spec:
  nodeName: node
  terminationGracePeriodSeconds: 1
  containers:
    - name: client
      image: busybox
      imagePullPolicy: IfNotPresent
      command: [sh, -c, 'while sleep 1; do timeout 2 wget -qO- http://web 2> /dev/null || echo FAILED; done']
