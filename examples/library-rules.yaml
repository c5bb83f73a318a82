# Rules for library.yaml. See docs/mesh.md.
apiVersion: v1
kind: List
items:
  # Only pods of the mesh may call those of this namespace.
  - apiVersion: security.istio.io/v1
    kind: PeerAuthentication
    metadata: {name: default}
    spec:
      mtls: {mode: STRICT}

  # Only reviews may call ratings, and only to read.
  - apiVersion: security.istio.io/v1
    kind: AuthorizationPolicy
    metadata: {name: ratings}
    spec:
      selector:
        matchLabels: {app: ratings}
      rules:
        - from: [{source: {serviceAccounts: [reviews]}}]
          to: [{operation: {methods: [GET]}}]

  # One request in ten goes to the second version of reviews.
  - apiVersion: networking.istio.io/v1
    kind: DestinationRule
    metadata: {name: reviews}
    spec:
      host: reviews
      subsets:
        - {name: v1, labels: {version: v1}}
        - {name: v2, labels: {version: v2}}
  - apiVersion: networking.istio.io/v1
    kind: VirtualService
    metadata: {name: reviews}
    spec:
      hosts: [reviews]
      http:
        - route:
            - {destination: {host: reviews, subset: v1}, weight: 90}
            - {destination: {host: reviews, subset: v2}, weight: 10}
