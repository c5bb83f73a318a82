# A web server that says who it is and who asked, on every node, behind one Service.
apiVersion: v1
kind: Namespace
metadata:
  name: demo
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: echo
  namespace: demo
  labels: {app: echo}
spec:
  replicas: 4
  selector:
    matchLabels: {app: echo}
  template:
    metadata:
      labels: {app: echo}
    spec:
      terminationGracePeriodSeconds: 5
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: {app: echo}
      containers:
        - name: echo
          image: python:3.11
          env:
            - name: POD
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
            - name: NODE
              valueFrom: {fieldRef: {fieldPath: spec.nodeName}}
          command:
            - python3
            - -c
            - |
              import json, os, signal, sys
              from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

              class Echo(BaseHTTPRequestHandler):
                  def do_GET(self):
                      who = {"pod": os.environ["POD"], "node": os.environ["NODE"]}
                      body = json.dumps({**who, "peer": self.client_address[0]}).encode()
                      self.send_response(200)
                      self.send_header("Content-Type", "application/json")
                      self.send_header("Content-Length", str(len(body)))
                      self.end_headers()
                      self.wfile.write(body)

                  def log_message(self, *_):
                      pass

              class Server(ThreadingHTTPServer):
                  request_queue_size = 128

              # A process that is number 1 of its pod has no default for SIGTERM.
              signal.signal(signal.SIGTERM, lambda *_: sys.exit(0))
              Server(("", 8080), Echo).serve_forever()
          # Until every node has heard that this pod leaves the Service, it goes on answering.
          lifecycle:
            preStop:
              exec: {command: [sleep, "2"]}
          resources:
            requests: {cpu: 50m}
          ports:
            - containerPort: 8080
          readinessProbe:
            tcpSocket: {port: 8080}
            periodSeconds: 2
---
apiVersion: v1
kind: Service
metadata:
  name: echo
  namespace: demo
spec:
  selector: {app: echo}
  ports:
    - port: 80
      targetPort: 8080
