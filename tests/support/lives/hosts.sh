# shellcheck shell=bash
# The machines of a generated life. Source this as root, in a checkout's root directory.
#
# The shell is process 1 of its own pid, mount and network namespaces, so everything ends with it.
# It has etcd and the address 192.168.56.1. The machines m1 to m4 are 192.168.56.11 to .14, and the
# /var/lib of each is the directory $dir/NAME.
[ $$ = 1 ] || exec unshare --net --mount-proc --pid --fork --kill-child bash "$0"
dir=${LIFE_DIR:-$(mktemp -d)}
echo "the machines' files are in $dir"
here=$PWD/tests/support/lives
python=${LIFE_PYTHON:-$PWD/.venv/bin/python}
etcd=https://192.168.56.1:2479
# shellcheck disable=SC2034  # the lines of a life use it
etcd_flags=(--datastore-endpoint "$etcd" --datastore-cafile "$dir/ca.crt" --datastore-certfile "$dir/etcd.crt" --datastore-keyfile "$dir/etcd.key")
deadline_s=180
export WHERRY_YES=1 ETCDCTL_API=3 KUBECONFIG=/var/lib/wherry/admin.kubeconfig KUBECACHEDIR=$dir/cache
unset PYTHONDONTWRITEBYTECODE PYTHONPATH
declare -A pids programs

mount -t tmpfs tmpfs /run
[ ! -d /etc/wherry ] || mount -t tmpfs tmpfs /etc/wherry
ip -batch - <<< $'link set lo up\nlink add lan up type bridge\naddress add 192.168.56.1/24 dev lan'
for n in 1 2 3 4; do
  mkdir -p "$dir/m$n"
  ip netns add m$n
  ip link add m$n up master lan type veth peer name eth0 netns m$n
  ip -n m$n -batch - <<< $'link set lo up\nlink set eth0 up\n'"address add 192.168.56.1$n/24 dev eth0"
done

fork=("$python" -IS "$here/fork.py" /run/forks.sock)
PYTHONPATH=$PWD/tests "$python" -P "$here/fork.py" serve /run/forks.sock > "$dir/forks.log" 2>&1 < /dev/null &
until [ -S /run/forks.sock ]; do kill -0 $! || exit; sleep 0.1; done

# -- Commands

# enter MACHINE COMMAND: becomes that command. `wherry` is the release that the machine uses.
enter() {
  local machine=$1
  shift
  case $1:${programs[$machine]:-} in
    wherry:) set -- "${fork[@]}" wherry.cli "${@:2}" ;;
    wherry:*) set -- "${programs[$machine]}" -m wherry.cli "${@:2}" ;;
    kubectl:*) export GOGC=off GOMAXPROCS=1 ;;
  esac
  # shellcheck disable=SC2016
  exec ip netns exec "$machine" unshare --uts sh -ec \
    'hostname "$0"; mount --bind "$1" /var/lib; shift; exec "$@"' "$machine" "$dir/$machine" "$@"
}
on() { (enter "$@"); }

# kill_at N MACHINE wherry WORDS: ends with 137 if the command had N effects.
kill_at() {
  local program=("${fork[@]}" support.lives.kill_at)
  [ -z "${programs[$2]:-}" ] || program=("${programs[$2]}" -P "$here/kill_at.py")
  on "$2" "${program[@]}" "$1" "${@:4}"
}

# use_release MACHINE [PYTHON]: for its next commands; by default this checkout.
use_release() { programs[$1]=${2:-}; }
previous_release() { echo "${LIFE_PREVIOUS:?must name the Python of a checkout of the previous release}"; }

# plan_rollback MACHINE: what `wherry install --rollback` prints and refuses, without an installation.
plan_rollback() {
  on "$1" "$python" - "$("$(previous_release)" -m wherry.cli --version | awk '{print $NF}')" << 'END'
import pathlib, sys
from wherry.machine.install.facts import InstalledRelease
from wherry.machine.step_back import plan_format, rollback
plan = rollback.plan_rollback(pathlib.Path("/var/lib/wherry"), InstalledRelease(sys.argv[1]))
print(*plan_format.format_plan(plan), sep="\n")
plan_format.raise_refusal(plan)
END
}

within() {
  local end=$((SECONDS + deadline_s))
  until "$@" > "$dir/attempt" 2>&1; do
    ((SECONDS < end)) || { cat "$dir/attempt"; return 1; }
    sleep 1
  done
  cat "$dir/attempt"
}

# start MACHINE: `wherry up` with the flags in its /var/lib/flags. A restore or a join saves its own.
launch() {
  local flags=()
  [ ! -f "$dir/$1/flags" ] || mapfile -t flags < "$dir/$1/flags"
  : > "$dir/$1.log"
  enter "$1" wherry up "${flags[@]}" > "$dir/$1.log" 2>&1 < /dev/null &
  pids[$1]=$!
}
await_ready() {
  local end=$((SECONDS + deadline_s))
  until grep -q '^logs are in' "$dir/$1.log"; do
    if ! kill -0 "${pids[$1]}" || ((SECONDS > end)); then tail -n 8 "$dir/$1.log"; return 1; fi
    sleep 0.2
  done
}
start() {
  local machine
  for machine; do launch "$machine"; done
  for machine; do await_ready "$machine" || return 1; done
}
stop() {
  local machine
  for machine; do kill "${pids[$machine]}" 2> /dev/null || true; done
  for machine; do wait "${pids[$machine]}" || true; done
}
restart() { stop "$1" && start "$1"; }
lose_disk() { rm -rf "${dir:?}/$1" && mkdir "$dir/$1"; }

start_etcd() {
  local peer=http://127.0.0.1:2480 new=(openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -noenc -days 3650)
  "${new[@]}" -subj /CN=etcd-ca -addext keyUsage=keyCertSign -keyout "$dir/ca.key" -out "$dir/ca.crt"
  "${new[@]}" -subj /CN=etcd -CA "$dir/ca.crt" -CAkey "$dir/ca.key" -addext basicConstraints=CA:FALSE \
    -addext subjectAltName=IP:192.168.56.1 -keyout "$dir/etcd.key" -out "$dir/etcd.crt"
  etcd --name e --data-dir "$dir/etcd" --listen-client-urls $etcd --advertise-client-urls $etcd \
    --client-cert-auth --trusted-ca-file "$dir/ca.crt" --cert-file "$dir/etcd.crt" --key-file "$dir/etcd.key" \
    --listen-peer-urls $peer --initial-advertise-peer-urls $peer --initial-cluster e=$peer \
    > "$dir/etcd.log" 2>&1 < /dev/null &
  within in_etcd endpoint health
}
in_etcd() { etcdctl --endpoints $etcd --cacert "$dir/ca.crt" --cert "$dir/etcd.crt" --key "$dir/etcd.key" "$@"; }
in_store() {
  local pki=/var/lib/wherry/pki
  on m1 etcdctl --endpoints https://192.168.56.11:2379 --cacert $pki/ca.crt --cert $pki/apiserver.crt --key $pki/apiserver.key "$@"
}
is_on_etcd() { [ ! -d "$dir/m1/wherry/store" ]; }

# is_well MACHINE: its status is OK, or warns only that there are exactly two masters.
is_well() {
  local said
  said=$(on "$1" wherry status) && return
  echo "$said"
  [ "$(grep -cE '^(WARNING|CRITICAL) ' <<< "$said")" = 1 ] && grep -q '^WARNING .*add a third' <<< "$said"
}

member_id() { in_store member list | awk -F', ' -v name="$1" '$3 == name {print $1}'; }
has_vote() { is_on_etcd || in_store member list | grep ", $1, .*false$"; }

# key_file MACHINE: the EncryptionConfiguration of its last start, if it had one.
key_file() { grep -so 'encryption-provider-config=[^"]*' "$dir/$1/wherry/last-start.json" | tail -n 1 | cut -d= -f2; }

# write_keys MACHINE FILE NAME...: the first encrypts. A key's secret follows from its name.
write_keys() {
  local file=$dir/$1/${2#/var/lib/} name
  mkdir -p "${file%/*}"
  {
    printf '%s\n' 'apiVersion: apiserver.config.k8s.io/v1' 'kind: EncryptionConfiguration' \
      'resources:' '- resources: [secrets]' '  providers:'
    for name in "${@:3}"; do
      [ "$name" != identity ] || { echo '  - identity: {}'; continue; }
      echo "  - aesgcm: {keys: [{name: $name, secret: $(sha256sum <<< "$name" | head -c 32 | base64)}]}"
    done
  } > "$file"
}

# set_keys MACHINE NAME...: for its next start.
set_keys() {
  local file
  file=$(key_file "$1")
  if [ -z "$file" ]; then
    file=/var/lib/encryption.yaml
    echo "--kube-apiserver-arg=encryption-provider-config=$file" >> "$dir/$1/flags"
  fi
  write_keys "$1" "$file" "${@:2}"
}

# -- Observations. Each prints one word, or a line that begins with "error".

# expect WORD[|WORD] OBSERVATION: only errors are waited out, a wrong word fails at once.
expect() {
  local found end=$((SECONDS + deadline_s))
  while found=$("${@:2}"); [[ $found == error* ]] && ((SECONDS < end)); do sleep 0.5; done
  echo "$found"
  [[ "|$1|" == *"|$found|"* ]]
}

# ask MACHINE PATH CURL-FLAGS: prints the status code, and leaves the body in $dir/body.
ask() {
  curl -sk --noproxy '*' -m 20 -o "$dir/body" -w '%{http_code}' -H 'Content-Type: application/json' \
    "${@:3}" "https://192.168.56.1${1#m}:6443$2"
}
ask_as_admin() { ask "$@" --cert "$dir/$1/wherry/pki/admin.crt" --key "$dir/$1/wherry/pki/admin.key"; }

secret() {
  case $(ask_as_admin "$1" "/api/v1/namespaces/default/secrets/$2") in
    200) grep -o '"value": *"[^"]*' "$dir/body" | cut -d'"' -f4 | base64 -d ;;
    404) echo absent ;;
    *) echo "error $(cat "$dir/body")" ;;
  esac
}

fence() {
  local pod='{"metadata": {"name": "root"}, "spec": {"hostPID": true, "containers": [{"name": "a", "image": "a"}]}}'
  case $(ask_as_admin "$1" "/api/v1/namespaces/$2/pods?dryRun=All" -d "$pod"):$(cat "$dir/body") in
    403:*PodSecurity*) echo fenced ;;
    201:* | 404:*) echo absent ;;
    *) echo "error $(cat "$dir/body")" ;;
  esac
}

# The credentials are copies in $dir: a user's kubeconfig, a join token, the administrator's key pair.
verdict() {
  local review='{"apiVersion": "authentication.k8s.io/v1", "kind": "SelfSubjectReview"}'
  case $(ask "$1" /apis/authentication.k8s.io/v1/selfsubjectreviews -d "$review" "${@:2}"):$? in
    201:*) echo accepted ;;
    401:* | 000:35 | 000:55 | 000:56) echo refused ;;  # curl's codes for a TLS alert
    *) echo "error $(cat "$dir/body")" ;;
  esac
}
user_token() { verdict "$1" --oauth2-bearer "$(awk '$1 == "token:" {print $2}' "$dir/$2.kubeconfig")"; }
join_token() { verdict "$1" --oauth2-bearer "$(cut -d. -f1,2 "$dir/$2.token")"; }
certificate() { verdict "$1" --cert "$dir/$2.pem"; }

# encryption_key MACHINE SECRET: the name of the key under which that Secret is stored.
encryption_key() {
  local reader=in_store
  ! is_on_etcd || reader=in_etcd
  $reader get --print-value-only "/registry/secrets/default/$2" > "$dir/body" 2>&1
  case $(head -c 1 "$dir/body") in
    k) head -n 1 "$dir/body" | cut -d: -f5 ;;
    \{) grep -aq '"kind":' "$dir/body" && echo identity || echo "error $(head -c 200 "$dir/body")" ;;
    *) echo "error $(head -c 200 "$dir/body")" ;;
  esac
}
