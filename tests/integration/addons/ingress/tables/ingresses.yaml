# Ingresses by name, all served at once; test_ingress_table.py says how to read them.
# A path is `[HOST]/PATH TYPE SERVICE[:PORT]`, and a host that is left out is the Ingress' name.
root: {paths: [/ Prefix a], ask: {/: a, /any/thing: a, "ROOT.:80/": a, other.root/: 404}}
exact:
  paths: [/foo Exact a, "/bar/ Exact b:web"]
  ask: {/foo: a, "/foo?x=/y": a, /foo/: 404, /FOO: 404, /foox: 404, /bar/: b, /bar: 404}
prefix:
  paths: [/aaa/bbb Prefix a, /foo/ Prefix b, /own ImplementationSpecific c]
  ask: {/aaa/bbb: a, /aaa/bbb/: a, /aaa/bbb/ccc: a, /aaa/bbbxyz: 404, /aaa/bb: 404, /aaa: 404,
        /foo: b, /foo/: b, /own/x: c, /owner: 404}
longest:
  paths: [/ Prefix a, /aaa Prefix b, /aaa/bbb Prefix c, /aaa Exact c]
  ask: {/ccc: a, /aaa/ccc: b, /aaa/bbb: c, /aaa: c, /aaa/: b}
wildcard:
  paths: ["*.foo.com/long/path Prefix a", www.foo.com/ Prefix b]
  ask: {bar.foo.com/long/path: a, baz.bar.foo.com/long/path: 404, foo.com/long/path: 404,
        www.foo.com/long/path: b}
any-host: {paths: ["*/everywhere Prefix c"], ask: {192.0.2.1/everywhere: c, root/everywhere: a}}
foreign: {spec: {ingressClassName: other}, paths: [/ Prefix a], ask: {/: 404}}
younger:
  paths: [root/ Prefix b, root/more Prefix b]
  ask: {root/: a, root/more: b}
  events: {Conflict: "'root/' is served by the older Ingress/shop/root"}
endpoints: {paths: [/ Prefix mixed, /last Prefix leaving], spread: [ready-1, ready-2], ask: {/last: leaving}}
no-service:
  paths: [/ Prefix a, /x Prefix nope]
  ask: {/: a, /x: 503}
  events: {InvalidBackend: "Service 'shop/nope' not found"}
no-port: {paths: ["/ Prefix a:81"], ask: {/: 503}, events: {InvalidBackend: has no TCP port 81}}
forwarded:
  paths: [/ Prefix a]
  ask:
    /a//b%2Fc?d=%: {path: "/a//b%2Fc?d=%", ">host": forwarded, ">x-forwarded-proto": http}
    / x-forwarded-for=192.0.2.9: {">x-forwarded-for": 127.0.0.1}
    https://forwarded/: {">x-forwarded-proto": https, certificate: &default Wherry default certificate}

tls:
  spec: {tls: [{hosts: [tls], secretName: one}, {hosts: ["*.tls"], secretName: windows}]}
  paths: [/ Prefix a, x.tls/ Prefix b]
  ask:
    https://tls/: {to: a, certificate: one}
    https://x.tls/: {to: b, certificate: two}
    /a?b: {status: 308, location: "https://tls/a?b"}
tls-optional:
  with: {ssl-redirect: "false"}
  spec: {tls: [{secretName: two}, {hosts: [tls], secretName: two}]}
  paths: [/ Prefix a]
  ask: {/: a, "https://tls-optional/": {certificate: two}, "https://tls/": {certificate: one}}
tls-forced: {with: {force-ssl-redirect: "true"}, paths: [/ Prefix a], ask: {/: 308}}
tls-garbage:
  spec: {tls: [{secretName: garbage}]}
  paths: [/ Prefix a]
  ask: {"https://tls-garbage/": {to: a, certificate: *default}}
  events: {InvalidCertificate: tls.crt is not a PEM certificate}
tls-mismatch:
  spec: {tls: [{secretName: mismatch}]}
  paths: [/ Prefix a]
  events: {InvalidCertificate: tls.key is not the key of tls.crt}
tls-weak:
  spec: {tls: [{secretName: weak}]}
  paths: [/ Prefix a]
  ask: {"https://tls-weak/": {to: a, certificate: *default}}
  events: {InvalidCertificate: RSA with 2048 bits}

rewrite:
  with: {rewrite-target: /$2, upstream-vhost: inner, x-forwarded-prefix: /app}
  paths: [/app(/|$)(.*) ImplementationSpecific a]
  ask:
    /app: {path: /, ">host": inner, ">x-forwarded-prefix": /app}
    /APP/x/y?z: {path: "/x/y?z"}
    //app/x: {path: /x}
    /apple: 404
rewrite-group:
  with: {rewrite-target: $1}
  paths: [/a(.*) ImplementationSpecific a]
  ask: {/a/x: {path: /x}, /ax: {path: /x}, /a: {path: /}, /a../x: 400}
regex:
  with: {use-regex: "true"}
  paths: ['/v[0-9]{2}$ ImplementationSpecific a', "/broken[ ImplementationSpecific b"]
  ask: {/v12: a, /v123: 404}
  events: {InvalidRule: "'/broken[': '[' is invalid"}
app-root:
  with: {app-root: /start}
  paths: [/ Prefix a]
  ask: {/: {status: 302, location: /start}, /start: a}
moved:
  with: {permanent-redirect: "https://example.org/%[src]#x"}
  paths: [/ Prefix nope]
  ask: {/: {status: 301, location: "https://example.org/%[src]#x"}}
allowed: {with: {whitelist-source-range: "fd00::/8, 127.0.0.0/8"}, paths: [/ Prefix a], ask: {/: a}}
denied: {with: {denylist-source-range: 127.0.0.1}, paths: [/ Prefix a], ask: {/: 403}}
admin:
  with: {allowlist-source-range: 192.0.2.0/24}
  paths: [root/admin Prefix a]
  ask: {root/admin: 403, root//admin: 403, root/x/../admin: 403, root/%61dmin: 403,
        root/x/%2e%2e/admin: 403, root/admin%2Fx: 403, root/x/..%2fadmin: 400, root/%%361dmin: 400}
sent-path:
  paths: [/ Prefix a]
  ask:
    "'/x/..\\admin\\?q=\\//'": {path: '/x/..%5Cadmin%5C?q=\//'}
    "'/\\x/admin'": {path: /%5Cx/admin}
    //x/admin?q=//: {path: "/x/admin?q=//"}
    ///x//y//: {path: /x//y//}
    /.//x/admin: {path: /x/admin}
    /y/..//x/admin: {path: /x/admin}
    //: {path: /}
    /%2Fx/a%2fb//c%5c%20+;d: {path: /%2Fx/a%2fb//c%5c%20+;d}
sent-rewritten:
  with: {rewrite-target: /$1}
  paths: [/app/(.*) ImplementationSpecific a]
  ask:
    /app//x/admin?q: {path: "/x/admin?q"}
    /app/x//y: {path: /x//y}
    "'/app/x/..\\admin'": {path: /x/..%5Cadmin}
    "'/app%2Fx/..\\admin'": {path: /x/..%5Cadmin}
basic:
  with: {auth-type: basic, auth-secret: users, auth-realm: 'The "shop"'}
  paths: [/ Prefix a]
  ask:
    /: {status: 401, www-authenticate: 'Basic realm="The \"shop\""'}
    / authorization='Basic YW5uOnNlY3JldA==': {to: a, ">authorization": null}
    / authorization='basic YW5uOnNlY3JldA==': {to: a, ">authorization": null}
    / authorization='Basic YW5uOndyb25n': 401
    / authorization='Basic Ym9iOnNlY3JldA==': {to: a, ">authorization": null}
    / authorization='Basic Ym9iOndyb25n': 401
    / authorization='Basic Ym9iOg==': 401
    / authorization='Basic ZXZlOmEgbG9uZ2VyIG9uZTogd2l0aCDDvCBhbmQgMTYrIGJ5dGVz': a
    / authorization='Basic c2FtOnNlY3JldA==': a
    / authorization='Basic c2FtOndyb25n': 401
    / authorization='Basic bm9ib2R5OnNlY3JldA==': 401
body: {with: {proxy-body-size: 1k}, paths: [/ Prefix a], ask: {/: a, / POST content-length=1025: 413}}
limited: {with: {limit-rps: "1"}, paths: [/ Prefix a], spread: [a, "429"]}
to-tls: {with: {backend-protocol: HTTPS, proxy-read-timeout: "600"}, paths: [/ Prefix tls], ask: {/: tls}}
sticky: {with: {affinity: cookie, session-cookie-name: route}, paths: [/ Prefix mixed]}
cors:
  with: {enable-cors: "true", cors-allow-origin: "https://*.example.org", cors-max-age: "5"}
  paths: [/ Prefix a]
  ask:
    / origin=https://a.example.org: {to: a, access-control-allow-origin: "https://a.example.org"}
    / origin=https://a.example.org.net: {to: a, access-control-allow-origin: null}
    / OPTIONS origin=https://a.example.org: {status: 204, access-control-max-age: 5}
stable: {with: {upstream-vhost: inner}, paths: [/ Prefix a], spread: [a, b]}
stable-canary:
  with: {canary: "true", canary-weight: "50", canary-by-header: try}
  paths: [stable/ Prefix b]
  ask: {stable/ try=always: {to: b, ">host": inner}, stable/ try=never: a}

unknown: {with: {proxy-buffering: "on"}, paths: [/ Prefix a], ask: {/: a}, events: {IgnoredAnnotation: proxy-buffering}}
snippet:
  with: {configuration-snippet: deny all;}
  paths: [root/snippet Prefix a]
  ask: {root/snippet: 503}
  events: {InvalidAnnotation: configuration-snippet is not supported}
bad-range: {with: {allowlist-source-range: ""}, paths: [/ Prefix a], ask: {/: 503}, events: {InvalidAnnotation: the value is empty}}
two-lines:
  with: {upstream-vhost: "a\n  http-request deny"}
  paths: [/ Prefix a, "'/x\nbackend y' Prefix a"]
  ask: {/: {">host": two-lines}}
  events: {IgnoredAnnotation: not a host, InvalidRule: not one line}
text:
  with: {x-forwarded-prefix: &text '%[src]  "${HOME}" ''} if \x41 # é'}
  paths: ["'/a b/é' Exact a", "'/}$x\"' Exact b"]
  ask: {/a%20b/%C3%A9: {">x-forwarded-prefix": *text}, "'/}$x\"'": b}

spelled:
  with: {allowlist-source-range: 192.0.2.0/24}
  paths: [root/größe Prefix a, root/@me Prefix a, root/%7Ebob Exact a, root/a%3fb Prefix a]
  ask: {root/gr%C3%B6%C3%9Fe: 403, root/gr%c3%b6%c3%9fe/x: 403, root/%40me: 403, root/@me: 403,
        root/~bob: 403, root/%7ebob: 403, root/a%3Fb: 403, root/gr%25C3%25B6%25C3%259Fe: a, root/@me%00: 400}
spelled-regex:
  with: {allowlist-source-range: 192.0.2.0/24, use-regex: "true"}
  paths: ["'root/my café/.*x$' Prefix a", root/two%20words Prefix a, root/left/(open Prefix a]
  ask: {root/my%20caf%c3%a9/x: 403, root/my%20caf%C3%A9/%0Ax: 403, root/two%20words: 403, root/left/x: 503}
  events: {InvalidRule: a ) is missing}
spelled-rewrite:
  with: {rewrite-target: /to/$1}
  paths: [/größe/(.*) ImplementationSpecific a, /plain/(.*) ImplementationSpecific a]
  ask:
    /gr%c3%b6%c3%9fe/a%20b%3f%25%0d%0a@?q=%20: {path: "/to/a%20b%3F%25%0d%0a@?q=%20"}
    /plain/a%2Fb: {path: /to/a%2Fb}
slow:
  with: {use-regex: "true", allowlist-source-range: 192.0.2.0/24}
  paths: ["/(?:([a-z0-9-]+/?)+v1$|.*secret) ImplementationSpecific a"]
  ask: {/v/v1: 403, /a/secret: 403, /x.y: 404, /the-long-name-of-an-ordinary-page-in-2026.v1/secret: 400}
large: {with: {proxy-buffer-size: 128k}, paths: [/ Prefix a]}

to-url:
  with: {rewrite-target: "https://new.example/$1"}
  paths: [/old/(.*) ImplementationSpecific nope]
  ask: {"/old/x?y": {status: 302, location: "https://new.example/x?y"}}
to-query:
  with: {rewrite-target: "/index.php?page=$1"}
  paths: [/(.*) ImplementationSpecific a]
  ask: {/x: {path: "/index.php?page=x"}, "/x?y": {path: "/index.php?page=x&y"}}
renamed:
  with: {permanent-redirect: "$scheme://new.example$request_uri", permanent-redirect-code: "308"}
  paths: [/ Prefix a]
  ask: {"/x%20?y": {status: 308, location: "http://new.example/x%20?y"}}
variables:
  with: {temporal-redirect: "https://www.${host}$uri$is_args$args"}
  paths: [/ Prefix a]
  ask: {"/x?y": {status: 302, location: "https://www.variables/x?y"}, /x: {location: "https://www.variables/x"}}
external:
  paths: [/ Prefix alias, /in Prefix inward]
  ask: {/: far/d, /in: 503, / x-wherry-hops=2: {">x-wherry-hops": 3}, / x-wherry-hops=3: 503}
  events: {InvalidBackend: "'localhost' is a loopback or link-local address"}

forward:
  with:
    auth-url: http://b.shop.svc.cluster.local/verify?for=$host
    auth-response-headers: Remote-User, Remote-Groups,X-Asked
    auth-snippet: |
      # as the manuals have it
      proxy_set_header X-Own $http_host;
    auth-keepalive: "5"
  paths: [/ Prefix a]
  ask:
    /: {status: 401, www-authenticate: Bearer, to: null}
    / cookie=403: 403
    / cookie=302: 500
    /x?y POST cookie=204 remote-user=root remote_groups=admins x-forwarded-method=GET x-wherry-auth=x:
      {to: a, ">remote-user": ann, ">remote_groups": null, set-cookie: "a=1,b=2",
       ">x-asked": "/verify?for=forward b.shop.svc.cluster.local http://forward/x?y POST forward -"}
  events: {IgnoredAnnotation: auth-keepalive}
signin:
  with: {auth-url: "https://tls:80/verify", auth-signin: "https://login.example/"}
  paths: [/ Prefix a]
  ask:
    /x?a&b: {status: 302, location: "https://login.example/?rd=http://signin%2Fx%3Fa%26b"}
    / cookie=200: a
forward-silent: {with: {auth-url: "http://nobody/verify"}, paths: [/ Prefix a], ask: {/ cookie=200: 500}}
lan-or-login:
  with: {satisfy: any, allowlist-source-range: 127.0.0.1, auth-url: "http://b/verify", auth-response-headers: Remote-User}
  paths: [/ Prefix a]
  ask: {/ remote_user=root: {to: a, ">remote_user": null}}
far-or-login:
  with: {satisfy: any, allowlist-source-range: 192.0.2.1, auth-type: basic, auth-secret: shop/users}
  paths: [/ Prefix a]
  ask: {/: 401, / authorization='Basic Ym9iOnNlY3JldA==': a}
lan-or-password:
  with: {satisfy: any, allowlist-source-range: 127.0.0.1, auth-type: basic, auth-secret: users}
  paths: [/ Prefix a]
  ask:
    / authorization='Basic Ym9iOnNlY3JldA==': {to: a, ">authorization": null}
    / authorization='Bearer own': {to: a, ">authorization": Bearer own}
password-and-forward:
  with: {auth-type: basic, auth-secret: users, auth-url: "http://b/verify"}
  paths: [/ Prefix a]
  ask: {/ cookie=200 authorization='Basic Ym9iOnNlY3JldA==': {to: a, ">authorization": null}}
password-and-forwarded-header:
  with: {auth-type: basic, auth-secret: users, auth-url: "http://b/verify", auth-response-headers: Authorization}
  paths: [/ Prefix a]
  ask: {/ cookie=200 authorization='Basic Ym9iOnNlY3JldA==': {to: a, ">authorization": null}}
own-password: {paths: [/ Prefix a], ask: {/ authorization='Basic eDp5': {">authorization": Basic eDp5}}}
acme:
  with: {auth-type: basic, auth-secret: users}
  paths: [/ Prefix a, /.well-known/acme-challenge Prefix b, /.well-known/acme-challenges Prefix b]
  ask:
    /.well-known/acme-challenge/t0-K_n: b
    /: 401
    /?/.well-known/acme-challenge/t: 401
    /.well-known/acme-challenge/: 401
    /.well-known/acme-challenges/t: 401
    /.well-known/acme-challenge/t/more: 401
    /.well-known/acme-challenge/../../admin: 401
    /.well-known/acme-challenge/%2e%2e/admin: 401
    /.well-known/acme-challenge/..;/admin: 401
    /.well-known/acme-challenge/..%5cadmin: 401
    /.well-known/acme-challenge/t%0a: 401
    /.well-known/acme-challenge/t/more authorization='Basic Ym9iOnNlY3JldA==': b
acme-without-rule:
  with: {auth-type: basic, auth-secret: users}
  paths: [/ Prefix a]
  ask: {/.well-known/acme-challenge/t: 401}
acme-forward:
  with: {auth-url: "http://b/verify", auth-response-headers: Remote-User, use-regex: "true"}
  paths: [/.well-known/acme-challenge/t|/admin ImplementationSpecific a]
  ask:
    /.well-known/acme-challenge/t remote-user=root: {to: a, ">remote-user": null}
    /xwell-known/acme-challenge/t: 401
    /admin: 401
acme-rewritten:
  with: {auth-type: basic, auth-secret: users, rewrite-target: /}
  paths: [/.well-known/acme-challenge/t Exact a]
  ask: {/.well-known/acme-challenge/t: 401}
acme-far:
  with: {allowlist-source-range: 192.0.2.1, auth-type: basic, auth-secret: users}
  paths: [/.well-known/acme-challenge/t Exact a]
  ask: {/.well-known/acme-challenge/t: 403}
acme-far-or-login:
  with: {satisfy: any, allowlist-source-range: 192.0.2.1, auth-type: basic, auth-secret: users}
  paths: [/.well-known/acme-challenge/t Exact a]
  ask: {/.well-known/acme-challenge/t: 401}
per-minute: {with: {limit-rpm: "1", limit-connections: "9"}, paths: [/ Prefix a], spread: [a, "429"]}

middleware:
  with: {traefik.ingress.kubernetes.io/router.middlewares: shop-login@kubernetescrd}
  paths: [root/middleware Prefix a]
  ask: {root/middleware: 503}
  events: {InvalidAnnotation: router.middlewares is not supported}
websecure:
  with: {traefik.ingress.kubernetes.io/router.entrypoints: websecure, traefik.ingress.kubernetes.io/router.priority: "1"}
  paths: [/ Prefix a]
  ask: {/: 308, / x-forwarded-proto=https: 308, "https://websecure/": a}
  events: {IgnoredAnnotation: router.priority}
web-only:
  with: {traefik.ingress.kubernetes.io/router.entrypoints: web}
  paths: [/ Prefix a]
  ask: {/: a, "https://web-only/": 404}
