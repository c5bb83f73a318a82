# Gateways and HTTPRoutes by name, all served at once; test_ingress_table.py says how to read them.
gateways:
  web:
    listeners: [&http {name: http, port: 80, protocol: HTTP}]
  hosts:
    listeners:
      - {name: any, port: 8080, protocol: HTTP, allowedRoutes: {namespaces: {from: All}}}
      - {name: wild, port: 8080, protocol: HTTP, hostname: "*.example"}
      - {name: www, port: 8080, protocol: HTTP, hostname: www.example}
      - name: team
        port: 8080
        protocol: HTTP
        hostname: team
        allowedRoutes: {namespaces: {from: Selector, selector: {matchLabels: {team: "yes"}}}}
      - {name: tls, port: 8443, protocol: HTTPS, tls: {certificateRefs: [{name: one}]}}
      - {name: two, port: 8443, protocol: HTTPS, hostname: two, tls: {certificateRefs: [{name: two}]}}
  partly:
    listeners:
      - *http
      - {name: udp, port: 9000, protocol: UDP}
      - {name: clash, port: 443, protocol: HTTP}
      - {name: busy, port: 10254, protocol: HTTP}
      - {name: taken, port: 6443, protocol: HTTP}
      - {name: kinds, port: 80, protocol: HTTP, hostname: k, allowedRoutes: {kinds: [{kind: TCPRoute}]}}
      - {name: bad, port: 443, protocol: HTTPS, tls: {certificateRefs: [{name: garbage}]}}
      - {name: far, port: 443, protocol: HTTPS, hostname: f, tls: {certificateRefs: [{namespace: far, name: d}]}}
    reasons: [ListenersNotValid, udp UnsupportedProtocol, clash ProtocolConflict, busy PortUnavailable,
              taken PortUnavailable, kinds InvalidRouteKinds, bad InvalidCertificateRef, far RefNotPermitted]
  own-address:
    addresses: [{type: Hostname, value: door.example}]
    listeners: [*http]
    reasons: [UnsupportedAddress, http UnsupportedAddress]

# Unless it says otherwise, a route has the parent `web` and its name as hostname.
routes:
  matches:
    rules:
      - &a {backendRefs: [{name: a, port: 80}]}
      - matches: [{headers: [{name: Version, value: "2, b"}]}, {path: {value: /v2}}]
        <<: &b {backendRefs: [{name: b, port: 80}]}
      - matches:
          - {method: PUT}
          - {path: {type: Exact, value: /v2}}
          - {path: {type: RegularExpression, value: '/id/\d+'}}
          - queryParams: [{name: q, value: a b}, {name: r, type: RegularExpression, value: x|y}]
          - headers: [{name: flag, value: "-f } ||"}]
        <<: &c {backendRefs: [{name: c, port: 80}]}
    ask: {/: a, "/ version='2, b'": b, / version=2: a, /v2/x: b, /v2: c, /v2x: a, / PUT: c,
          "/ PUT version='2, b'": c, /v2/x PUT: b, /id/12: c, /id/12x: a, "/?q=a+b&r=y": c,
          "/?q=a+b&r=xy": a, "/?q=a+b&r=y version='2, b'": b, "/ flag='-f } ||'": c}
  weights:
    rules:
      - backendRefs: [{name: a, port: 80}, {name: b, port: 80}, {name: c, port: 80, weight: 0}, {name: nope, port: 80}]
    spread: [a, b, "500"]
    reasons: [BackendNotFound]
  no-backend: {rules: [{}], ask: {/: 500}}
  headers:
    rules:
      - filters:
          - type: RequestHeaderModifier
            requestHeaderModifier: {set: [{name: s, value: if}], add: [{name: a, value: 50%}], remove: [R]}
        backendRefs:
          - name: a
            port: 80
            filters: [{type: ResponseHeaderModifier, responseHeaderModifier: {set: [{name: x, value: z}, {name: Connection, value: keep-alive}]}}]
    ask: {/ s=1 a=1 r=1: {">s": if, ">a": "1,50%", ">r": null, x: z}}
  rewrites:
    rules:
      - matches: [{path: {value: /old/}}]
        filters: [{type: URLRewrite, urlRewrite: {path: &new {type: ReplacePrefixMatch, replacePrefixMatch: /new/}}}]
        <<: *a
      - matches: [{path: {value: /strip}}]
        filters: [{type: URLRewrite, urlRewrite: {path: {type: ReplacePrefixMatch, replacePrefixMatch: /}}}]
        <<: *a
      - filters: [{type: URLRewrite, urlRewrite: {hostname: in, path: {type: ReplaceFullPath, replaceFullPath: /a%20b}}}]
        <<: *a
    ask: {/old: {path: /new}, /old/: {path: /new/}, "/old/x?q": {path: "/new/x?q"}, /strip: {path: /},
          /strip/x: {path: /x}, "/x/y?q": {path: "/a%20b?q", ">host": in}}
  redirects:
    parentRefs: [{name: web}, {name: hosts, sectionName: any}]
    rules:
      - filters: [{type: RequestRedirect, requestRedirect: {scheme: https, statusCode: 301}}]
      - matches: [{path: {value: /old}}]
        filters: [{type: RequestRedirect, requestRedirect: {hostname: there, path: *new}}]
    ask:
      redirects:8080/x?q: {status: 301, location: "https://redirects/x?q"}
      /old/x: {status: 302, location: "http://there/new/x"}
      redirects:8080/old: {location: "http://there:8080/new"}
  timeout: {rules: [{timeouts: {request: 50ms, backendRequest: 0s}, <<: *a}], ask: {/silent: 504}}
  unsupported:
    rules:
      - *a
      - matches: [{path: {value: /guarded}}]
        filters: [{type: ExtensionRef, extensionRef: {group: example.org, kind: Login, name: x}}]
        <<: *a
    ask: {/: a, /guarded: 500}
    reasons: [PartiallyInvalid]
  bad-regex: {rules: [{matches: [{path: {type: RegularExpression, value: (}}]}], reasons: [UnsupportedValue]}

  on-any: {parentRefs: [{name: hosts, sectionName: any}], hostnames: [], rules: [*a], ask: {"example:8080/": a}}
  on-wild:
    parentRefs: [{name: hosts, sectionName: wild}]
    hostnames: ["*.example", elsewhere]
    rules: [{matches: [{path: {value: /b}}], <<: *b}]
    ask: {"x.y.example:8080/b": b, "x.example:8080/": 404, "www.example:8080/b": 404, "elsewhere:8080/b": a}
  on-tls:
    parentRefs: [{name: hosts, port: 8443}]
    hostnames: []
    rules: [*c]
    ask: {"https://x:8443/": {to: c, certificate: one}, "https://two:8443/": {to: c, certificate: two}}
  too-large:
    hostnames: [h0, h1, h2, h3, h4, h5, h6, h7]
    rules: &many
      - matches: [&m {path: {value: /}}, *m, *m, *m, *m, *m, *m, *m, *m, *m, *m, *m, *m, *m, *m, *m]
        backendRefs: [&r {name: a, port: 80}, *r, *r, *r, *r, *r, *r, *r, *r, *r, *r, *r, *r, *r, *r, *r]
    ask: {h0/: 404}
    reasons: [UnsupportedValue]
  no-section: {parentRefs: [{name: web, sectionName: nope}], rules: [*a], ask: {/: 404}, reasons: [NoMatchingParent]}
  no-host: {parentRefs: [{name: hosts, sectionName: www}], rules: [*a], reasons: [NoMatchingListenerHostname]}
  no-label: {parentRefs: [{name: hosts, sectionName: team}], rules: [*a], reasons: [NotAllowedByListeners]}
  far/team:
    parentRefs: [{namespace: shop, name: hosts, sectionName: team}, {namespace: shop, name: web}]
    rules: [{backendRefs: [{name: d, port: 80}]}]
    ask: {"team:8080/": far/d, team/: 404}
    reasons: [NotAllowedByListeners]
  granted: {rules: [{backendRefs: [{namespace: far, name: d, port: 80}]}], ask: {/: far/d}}
  not-granted: {rules: [{backendRefs: [{namespace: far, name: e, port: 80}]}], ask: {/: 500}, reasons: [RefNotPermitted]}
  bucket: {rules: [{backendRefs: [{group: example.org, kind: Bucket, name: a}]}], ask: {/: 500}, reasons: [InvalidKind]}

  guarded:
    with: {auth-type: basic, auth-secret: users}
    rules: [*a]
    ask: {/: 401, "/ authorization='Basic c2FtOnNlY3JldA=='": a}
  sso: {with: {auth-url: "http://b/verify"}, rules: [*a], ask: {/: 401, / cookie=200: a}}
  lan-only: {with: {allowlist-source-range: 192.0.2.0/24}, rules: [*a], ask: {/: 403}}
  lan-open: {with: {allowlist-source-range: 127.0.0.1, proxy-body-size: 1m}, rules: [*a], ask: {/: a}}
  no-users: {with: {auth-type: basic, auth-secret: nope}, rules: [*a], ask: {/: 503}, reasons: [Closed]}
  chained: {with: {traefik.ingress.kubernetes.io/router.middlewares: x}, rules: [*a], ask: {/: 503}, reasons: [Closed]}
  public: {hostnames: [public, g0], rules: [*a], ask: {/: a, /admin/x: 503, g0/: 503}}
  guarded-bad-regex:
    with: {allowlist-source-range: 192.0.2.0/24}
    hostnames: [public]
    rules: [{matches: [{path: {type: RegularExpression, value: /admin/(}}], <<: *a}]
    reasons: [UnsupportedValue]
  guarded-too-large:
    with: {allowlist-source-range: 192.0.2.0/24}
    hostnames: [g0, g1, g2, g3, g4, g5, g6, g7]
    rules: *many
    reasons: [UnsupportedValue]
