#!/usr/bin/env bash
# Proves that pods on two nodes reach each other without NAT. Run it as root on a master, or set KUBECONFIG.
#   proof.sh NODE NODE
# Each node gets a web server that answers with its caller's address, and each asks the other. The pods are
# always new: after a reboot, Nodes and old pods are still listed as Ready. They stay only if the proof fails.
# Each step may take WHERRY_TIMEOUT seconds (default: 180).
set -euo pipefail
[ $# = 2 ] && [ "$1" != "$2" ] || { echo "usage: proof.sh NODE OTHER-NODE" >&2; exit 2; }
export KUBECONFIG=${KUBECONFIG:-/var/lib/wherry/admin.kubeconfig}
timeout=${WHERRY_TIMEOUT:-180}
namespace=wherry-proof

kubectl() { command kubectl --namespace=$namespace "$@"; }

fail() {
  echo "proof: $1" >&2
  kubectl get nodes,pods --request-timeout=10s >&2 || true
  exit 1
}

[[ $timeout =~ ^[1-9][0-9]*$ ]] || { echo "proof: WHERRY_TIMEOUT must be a whole number of seconds" >&2; exit 2; }

# retry FAULT COMMAND...: repeats the command until it succeeds, and leaves what it printed in $output.
retry() {
  local deadline=$((SECONDS + timeout))
  until output=$("${@:2}" 2>&1); do
    [ "$SECONDS" -lt "$deadline" ] || fail "$1 after $timeout s: $output"
    sleep 1
  done
}

start_pod() {
  kubectl apply --validate=false -f - <<END
apiVersion: v1
kind: Namespace
metadata: {name: $namespace}
---
apiVersion: v1
kind: Pod
metadata: {name: "on-$1"}
spec:
  nodeName: "$1"
  terminationGracePeriodSeconds: 1
  containers:
    - name: server
      image: busybox
      imagePullPolicy: IfNotPresent
      command:
        - sh
        - -ec
        - |
          mkdir -p /www/cgi-bin
          printf '#!/bin/sh\necho Content-Type: text/plain; echo; echo \$REMOTE_ADDR\n' > /www/cgi-bin/peer
          chmod +x /www/cgi-bin/peer
          exec httpd -f -p 0.0.0.0:8080 -h /www
END
}

pod_address() { kubectl get pod "on-$1" -o 'jsonpath={.status.podIP}'; }

check_request() {
  local client server
  client=$(pod_address "$1")
  server=$(pod_address "$2")
  retry "the pod on $1 does not reach the pod on $2" \
    kubectl exec "on-$1" -- timeout 10 wget -qO- "http://$server:8080/cgi-bin/peer"
  [ "$output" = "$client" ] || fail "the pod on $2 saw $output instead of $client: there is NAT between the pods"
  echo "pod $client on $1 asked pod $server on $2, which saw $output: no NAT"
}

retry "the API server is not ready" kubectl get --raw=/readyz --request-timeout=10s
retry "the pods of an earlier proof are not gone" kubectl delete namespace $namespace --ignore-not-found --timeout=10s
for node; do
  retry "node $node is not Ready" kubectl wait --for=condition=Ready "node/$node" --timeout=10s
  retry "the pod on $node is not created" start_pod "$node"
done
retry "a node or its pod is not Ready" kubectl wait --for=condition=Ready "${@/#/pod/on-}" "${@/#/node/}" --timeout=10s
echo "nodes $1 and $2 are Ready"
check_request "$1" "$2"
check_request "$2" "$1"
retry "the pods are not deleted" kubectl delete namespace $namespace --ignore-not-found --wait=false
