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
  events: {Rejected: unable to load SSL certificate}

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
  events: {Rejected: missing terminating}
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
basic:
  with: {auth-type: basic, auth-secret: users, auth-realm: 'The "shop"'}
  paths: [/ Prefix a]
  ask:
    /: {status: 401, www-authenticate: 'Basic realm="The \"shop\""'}
    / authorization='Basic YW5uOnNlY3JldA==': a
    / authorization='Basic YW5uOndyb25n': 401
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
bad-range: {with: {allowlist-source-range: ""}, paths: [/ Prefix a], ask: {/: 503}, events: {InvalidAnnotation: not a CIDR}}
two-lines:
  with: {upstream-vhost: "a\n  http-request deny"}
  paths: [/ Prefix a, "'/x\nbackend y' Prefix a"]
  ask: {/: 503}
  events: {InvalidAnnotation: not one line, InvalidRule: not one line}
text:
  with: {x-forwarded-prefix: &text '%[src]  "${HOME}" ''} if \x41 # é'}
  paths: ["'/a b/é' Exact a", "'/}$x\"' Exact b"]
  ask: {/a%20b/%C3%A9: {">x-forwarded-prefix": *text}, "'/}$x\"'": b}
