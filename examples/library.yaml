# Four services to try the mesh with. See docs/mesh.md.
#
#   front -> details
#         -> reviews (v1 and v2) -> ratings
#
# Each answers with its name and version, and with the answers of those that it calls.
apiVersion: v1
kind: List
items:
  - apiVersion: v1
    kind: ConfigMap
    metadata: {name: library}
    data:
      service.py: |
        import itertools, os, signal, sys, urllib.request
        from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

        NAME, *CALLED = sys.argv[1:]
        # The sidecars make the spans; an application only passes these headers on.
        PASSED_ON = ("traceparent", "tracestate", "b3", "x-b3-", "x-request-id", "end-user")
        turns = itertools.count(1)

        def ask(service, headers):
            request = urllib.request.Request(f"http://{service}:8080/", headers=headers)
            with urllib.request.urlopen(request, timeout=30) as answer:
                return answer.read().decode().strip()

        class Handler(BaseHTTPRequestHandler):
            protocol_version = "HTTP/1.1"
            disable_nagle_algorithm = True

            def do_GET(self):
                headers = {k: v for k, v in self.headers.items() if k.lower().startswith(PASSED_ON)}
                status, parts = 200, []
                if self.path == "/flaky" and next(turns) % 3:  # fails two times out of three
                    status = 500
                for service in CALLED if self.path != "/healthz" else ():
                    try:
                        parts.append(ask(service, headers))
                    except OSError as error:
                        status = 502
                        parts.append(f"{service}: {error}")
                body = (f"{NAME}({', '.join(parts)})\n" if parts else f"{NAME}\n").encode()
                self.send_response(status)
                self.send_header("Content-Length", str(len(body)))
                self.end_headers()
                self.wfile.write(body)

            def log_message(self, *_):
                pass

        signal.signal(signal.SIGTERM, lambda *_: os._exit(0))
        ThreadingHTTPServer(("", 8080), Handler).serve_forever()

  - {apiVersion: v1, kind: ServiceAccount, metadata: {name: front}}
  - apiVersion: v1
    kind: Service
    metadata: {name: front}
    spec:
      selector: {app: front}
      ports: [{name: http, port: 8080}]
  - apiVersion: apps/v1
    kind: Deployment
    metadata: {name: front-v1}
    spec:
      selector:
        matchLabels: {app: front, version: v1}
      template:
        metadata:
          labels: {app: front, version: v1}
        spec: &pod
          serviceAccountName: front
          securityContext:
            runAsNonRoot: true
            runAsUser: 1000
            seccompProfile: {type: RuntimeDefault}
          volumes: [{name: code, configMap: {name: library}}]
          containers:
            - &container
              name: service
              image: python:3.11
              command: [python3, /code/service.py]
              args: [front-v1, details, reviews]
              ports: [{name: http, containerPort: 8080}]
              volumeMounts: [{name: code, mountPath: /code}]
              readinessProbe:
                httpGet: {path: /healthz, port: http}
                periodSeconds: 2
                timeoutSeconds: 5
              # A pod that is deleted answers until every sidecar has heard of that.
              lifecycle:
                preStop: {sleep: {seconds: 5}}
              securityContext:
                allowPrivilegeEscalation: false
                capabilities: {drop: [ALL]}

  - {apiVersion: v1, kind: ServiceAccount, metadata: {name: details}}
  - apiVersion: v1
    kind: Service
    metadata: {name: details}
    spec:
      selector: {app: details}
      ports: [{name: http, port: 8080}]
  - apiVersion: apps/v1
    kind: Deployment
    metadata: {name: details-v1}
    spec:
      selector:
        matchLabels: {app: details, version: v1}
      template:
        metadata:
          labels: {app: details, version: v1}
        spec:
          <<: *pod
          serviceAccountName: details
          containers: [{<<: *container, args: [details-v1]}]

  - {apiVersion: v1, kind: ServiceAccount, metadata: {name: reviews}}
  - apiVersion: v1
    kind: Service
    metadata: {name: reviews}
    spec:
      selector: {app: reviews}
      ports: [{name: http, port: 8080}]
  - apiVersion: apps/v1
    kind: Deployment
    metadata: {name: reviews-v1}
    spec:
      selector:
        matchLabels: {app: reviews, version: v1}
      template:
        metadata:
          labels: {app: reviews, version: v1}
        spec:
          <<: *pod
          serviceAccountName: reviews
          containers: [{<<: *container, args: [reviews-v1, ratings]}]
  - apiVersion: apps/v1
    kind: Deployment
    metadata: {name: reviews-v2}
    spec:
      selector:
        matchLabels: {app: reviews, version: v2}
      template:
        metadata:
          labels: {app: reviews, version: v2}
        spec:
          <<: *pod
          serviceAccountName: reviews
          containers: [{<<: *container, args: [reviews-v2, ratings]}]

  - {apiVersion: v1, kind: ServiceAccount, metadata: {name: ratings}}
  - apiVersion: v1
    kind: Service
    metadata: {name: ratings}
    spec:
      selector: {app: ratings}
      ports: [{name: http, port: 8080}]
  - apiVersion: apps/v1
    kind: Deployment
    metadata: {name: ratings-v1}
    spec:
      selector:
        matchLabels: {app: ratings, version: v1}
      template:
        metadata:
          labels: {app: ratings, version: v1}
        spec:
          <<: *pod
          serviceAccountName: ratings
          containers: [{<<: *container, args: [ratings-v1]}]
