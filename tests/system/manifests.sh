# manifests.sh TIMEOUT PROGRAMS: stands in for Kubernetes and cert-manager. Each pod has its own
# network, and a root that only its user's volume makes writable. Arguments and variables come from
# the files in packaging/. This is process 1 of its namespaces, so nothing outlives it.
set -euo pipefail
packaging=$(dirname "$0")/../../packaging timeout=$1 programs=$2
trap '[ $? = 0 ] || { echo "failed: $BASH_COMMAND"; tail -n 15 ./*.log; } >&2' EXIT
umask 022
mount -t tmpfs run /run
ip link set lo up
ip link add name switch up type bridge
ip address add 10.0.0.254/24 dev switch
declare -A address=() pid=()
image() { sed -n "s/^$1 //p" "$packaging/Dockerfile"; }
soon() { local end=$((SECONDS + 100)); until "$@"; do ((SECONDS < end)) || { echo "never true: $*" >&2; return 1; }; sleep 0.2; done; }
curl() { command curl --silent --fail --noproxy '*' --max-time 30 "$@"; }

# create NAME HOST, with its variables on standard input
create() {
    address[$1]=10.0.0.$((${#address[@]} + 1))
    ip netns add "$1"
    ip link add name "$1" up master switch type veth peer name eth0 netns "$1"
    printf '%s\n' "address add ${address[$1]}/24 dev eth0" "link set eth0 up" "link set lo up" | ip -netns "$1" -batch -
    echo "${address[$1]} $2" >>hosts
    for dir in /usr /lib /lib64 /proc /dev; do
        [ ! -d $dir ] || { mkdir -p "$1$dir"; mount --rbind $dir "$1$dir"; }
    done
    mkdir "$1"/{etc,data,programs}
    mount --bind "$programs" "$1/programs"
    ln hosts "$1/etc/hosts"
    chown "$(image USER)" "$1/data"
    { image ENV | tr ' ' '\n'; cat; } >"$1.env"
}
enter() { exec ip netns exec "$1" chroot --userspec="$(image USER)" "$1" /usr/bin/env -i PATH=/programs KVCLI_TIMEOUT="$timeout" $(cat "$1.env") "${@:2}"; }
inside() { (enter "$@"); }
start() { enter "$1" kvnode "${@:2}" >"$1.log" 2>&1 & pid[$1]=$!; }
lose() { kill -9 "${pid[$1]}"; wait "${pid[$1]}" || true; rm -r "$1"/data/*; }
is_healthy() { inside "$1" kvcli status | grep "^healthy: $2/$2 voters"; }
# obey NAME OTHER: runs in OTHER the command that NAME waits for
obey() { inside "$2" $(soon grep -om1 'kvcli member .*' "$1.log"); }

pod() { jq -r "select(.kind == \"StatefulSet\").spec.template.spec | $1" manifests.json; }
probe() { curl --insecure "$(pod ".containers[0].$2Probe.httpGet | \"\(.scheme)://${address[$1]}:\(.port)\(.path)\"")"; }

# issue SECRET: makes the files of a Certificate
issue() {
    spec() { jq -r "select(.spec.secretName == \"$1\").spec | $2" manifests.json; }
    mkdir "$1"
    cp ca.crt "$1"
    openssl req "${new_key[@]}" -keyout "$1/tls.key" -subj "$(spec "$1" '["/OU=" + .subject.organizationalUnits[]?, "/CN=" + .commonName] | add')" |
        openssl x509 -req -days 365 -CA ca.crt -CAkey ca.key -CAcreateserial -out "$1/tls.crt" -extfile <(
            spec "$1" '"extendedKeyUsage=" + ([.usages[] | select(endswith(" auth")) | sub(" a"; "A")] | join(","))'
            spec "$1" '["DNS:" + .dnsNames[]?, "IP:" + .ipAddresses[]?] | select(any) | "subjectAltName=" + join(",")')
}

kubernetes() {
    yq . "$packaging"/kubernetes/{kvraft,certificates,kvetcd}.yaml >manifests.json
    # No two nodes share a machine.
    [ "$(pod '.affinity.podAntiAffinity.requiredDuringSchedulingIgnoredDuringExecution[0].topologyKey')" = kubernetes.io/hostname ]
    new_key=(-newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes)
    openssl req -x509 "${new_key[@]}" -days 3650 -subj /CN=CA -keyout ca.key -out ca.crt
    for secret in $(pod '.volumes[].secret.secretName'); do issue "$secret"; done
    variables=$(pod '.containers[0].env[] | .name + "=" + (.value // "$(KVNODE_NAME)")')
    mounts=$(pod '.volumes[] as $v | .containers[0].volumeMounts[] | select(.name == $v.name) | "\($v.secret.secretName) \(.mountPath) \($v.secret.defaultMode)"')
    args=$(pod '.containers[0].args[]') group=$(pod .securityContext.fsGroup)
    for name in kvraft-{0,1,2,3}; do
        create $name $name.peers.kvraft.svc <<<"${variables//'$(KVNODE_NAME)'/$name}"
        while read -r secret path mode; do install -D -g "$group" -m "$(printf %o "$mode")" -t "$name$path" "$secret"/*; done <<<"$mounts"
    done

    start kvraft-0 $args
    soon probe kvraft-0 liveness
    if probe kvraft-0 readiness; then false; fi
    for name in kvraft-{1,2}; do start $name $args; done
    [[ $(ip netns exec kvraft-0 chroot --userspec=65534:65534 kvraft-0 /programs/kvnode found --data-dir /data/node 2>&1) = *'only root and the user'* ]]
    inside kvraft-0 kvnode found
    soon probe kvraft-2 readiness
    # In a Kubernetes with IPv6, probes go to such an address.
    if ip -netns kvraft-2 address add fd00::1/128 dev lo; then
        ip netns exec kvraft-2 curl --silent --fail --noproxy '*' --insecure 'https://[fd00::1]:7317/readyz'
    fi
    # As behind `kubectl port-forward`.
    inside kvraft-0 kvcli --endpoints 127.0.0.1 put k v
    inside kvraft-1 kvcli backup - >backup

    for name in kvraft-{0,1,2}; do lose $name; done
    inside kvraft-0 kvnode $(yq -r '.spec.containers[0].args[]?' "$packaging/kubernetes/restore.yaml") <backup
    for name in kvraft-{0,1,2,3}; do start $name $args; done
    for name in kvraft-{1,2,3}; do obey $name kvraft-0; done
    soon is_healthy kvraft-0 4
    soon probe kvraft-3 readiness
    [ "$(inside kvraft-3 kvcli get k)" = v ]

    create etcd etcd.kvraft.svc </dev/null
    for secret in kvetcd-tls kvetcd-cluster-tls etcd-client-tls; do issue $secret; done
    install -D -g "$group" -m 440 -t etcd/tls kvetcd-tls/*
    install -D -g "$group" -m 440 -t etcd/cluster-tls kvetcd-cluster-tls/*
    enter etcd $(jq -r 'select(.kind == "Deployment").spec.template.spec.containers[0] | .command[], .args[]' manifests.json) 2>etcd.log &
    soon curl --insecure "https://${address[etcd]}:2379/readyz"
    soon curl --cacert ca.crt --cert etcd-client-tls/tls.crt --key etcd-client-tls/tls.key --resolve "etcd.kvraft.svc:2379:${address[etcd]}" \
        https://etcd.kvraft.svc:2379/v3/kv/range --data '{"key": "aw=="}' | grep dg==
}

kubernetes
