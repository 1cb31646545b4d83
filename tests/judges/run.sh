#!/usr/bin/env bash
# run.sh JUDGE PROGRAMS INSTALLED: runs one judge against three nodes and a gateway, in namespaces
# of its own. PROGRAMS has our programs, and INSTALLED is the directory of install.sh.
#
# It prints `version TEXT`, and for each check `ok NAME`, `FAILED NAME` or `excluded NAME REASON`.
set -euo pipefail
[ $$ = 1 ] || exec unshare --net --ipc --pid --fork --kill-child --mount-proc "$0" "$@"
here=$(realpath "$(dirname "$0")") installed=$(realpath -m "$3")
examples=$here/../../kvetcd/examples guide=$(cd "$here/../.." && realpath docs/guide/etcd.md)
PATH=$(realpath "$2"):$installed/etcd/usr/bin:$installed/conda/usr/bin:$PATH
export no_proxy='*' NO_PROXY='*' KVCLI_CONFIG=/dev/null KVCLI_TIMEOUT=60s ETCDCTL_COMMAND_TIMEOUT=60s ETCDCTL_DIAL_TIMEOUT=60s
unset {http,https,grpc}_proxy {HTTP,HTTPS}_PROXY
ip link set lo up
mount -t tmpfs judge /dev/shm
cd /dev/shm
export TMPDIR=$PWD
trap '[ $? = 0 ] || tail -n 20 ./*.log tmp.*/*.log 2> /dev/null' EXIT
trap 'exit 1' INT TERM

soon() {
    local end=$((SECONDS + 120))
    until "$@"; do
        ((SECONDS < end)) || { echo "never true: $*" >&2; return 1; }
        sleep 0.2
    done
}
get() { curl --silent --fail --max-time 30 --output /dev/null "$1"; }
# says TEXT COMMAND...
says() { local output; output=$("${@:2}") && echo "$output" && [[ $output == *"$1"* ]]; }

# check NAME [COMMAND...]: runs the command, or else the function try_NAME, up to its first failure.
check() {
    (if [ $# = 1 ]; then set -x; "try_$1"; else "${@:2}"; fi) &> "$1.out" &
    if wait $!; then echo "ok $1"; else echo "FAILED $1"; tail -n 40 "$1.out" | sed 's/^/    /'; fi
}

export node_flags=--max-log-bytes=16MiB gateway_flags=--timeout=60s

# store HOST: starts the nodes, and a gateway at HOST:2379.
store() {
    local n
    export KVCLI_ENDPOINTS=$1:7111,$1:7112,$1:7113
    for n in 1 2 3; do
        kvnode init --name n$n --data-dir n$n --cluster "n1=$1:7211,n2=$1:7212,n3=$1:7213" &> n$n.log
        start_node "$1" $n
    done
    gateway "$1" "$KVCLI_ENDPOINTS"
}

start_node() {
    kvnode run --data-dir "n$2" --listen-client "$1:711$2" $node_flags 2>> "n$2.log" &
    echo $! > "n$2.pid"
}

# Prints the number of the leading node.
leader() {
    jq -enr 'first(input.nodes[] | select(.role == "leader")).name[1:]' <(kvcli status -o json)
}

gateway() {
    kvetcd --listen "$1:2379" --endpoints "$2" $gateway_flags 2>> "gateway-$1.log" &
    echo $! > "gateway-$1.pid"
    soon get "$1:2379/health"
}

judge_etcdctl() {
    echo "version $(etcdctl version | sed -n '1s/.* //p')"
    store 127.0.0.1
    revision() { etcdctl "$@" -w json | jq .header.revision; }
    try_put() { says OK etcdctl put a one; says one kvcli get a; }
    try_get() { kvcli put ab two; says $'ab\ntwo\na\none' etcdctl get a --prefix --order DESCEND; }
    try_del() { says $'1\nab\ntwo' etcdctl del ab --prev-kv; }
    try_txn() {
        says SUCCESS etcdctl txn <<< $'value("a") = "one"\n\nput a new\n\nget a\n'
        says $'FAILURE\n\na\nnew' etcdctl txn <<< $'value("a") = "one"\n\nput a new\n\nget a\n'
    }
    try_watch() {
        etcdctl watch w --rev "$(revision put w past)" > events &
        soon grep past events
        etcdctl del w
        soon grep DELETE events
    }
    try_lease() {
        id=$(etcdctl lease grant 600 | cut -d ' ' -f 2)
        etcdctl put leased v --lease "$id"
        says 'TTL(600)' etcdctl lease keep-alive --once "$id"
        says '[leased]' etcdctl lease timetolive --keys "$id"
        says "$id" etcdctl lease list
        etcdctl lease revoke "$id"
        says 0 etcdctl del leased
    }
    try_lock() {
        # Two holders at once would both make the directory.
        seq 3 | xargs -P 3 -n 1 etcdctl lock --ttl 600 job -- sh -ec 'mkdir held; sleep 0.2; rmdir held'
    }
    try_elect() {
        etcdctl elect boss first > first & local first=$!
        soon grep first first
        etcdctl elect boss second > second &
        soon says second etcdctl get boss/ --prefix
        [ ! -s second ]
        kill $first
        soon grep second second
    }
    try_compaction() {
        old=$(revision put c old)
        etcdctl compaction "$(revision put c new)"
        grep 'has been compacted' <(etcdctl get c --rev "$old" 2>&1)
    }
    try_endpoint() {
        etcdctl endpoint health --cluster
        says 3.6.5 etcdctl endpoint status
        says http://127.0.0.1:2379 etcdctl member list
    }
    try_defrag() {
        etcdctl defrag
        # See the guide for the `:authority` that version 3.4 makes of a member's URL.
        says 'version: 3.4' etcdctl version || etcdctl defrag --cluster
    }
    try_snapshot() {
        etcdctl --endpoints 127.0.0.1:2379 snapshot save saved.db
        kvnode restore --backup saved.db --data-dir restored --new-cluster n1=127.0.0.9:7217
    }
    try_demo() {
        sleep 600 | script -qfc 'kvcli demo --etcd' /dev/null > demo.log &
        says greeting $(soon grep -o 'etcdctl .* greeting' demo.log)
    }
    for name in put get del txn watch lease lock elect compaction endpoint defrag snapshot demo; do
        check $name
    done
}

# The commands of the guide, from a real etcd to a gateway with TLS and users.
judge_guide() {
    echo "version from etcd $(etcd --version | sed -n '1s/.* //p')"
    block() { sed -n "/^## $1/,/^## /p" "$guide" | sed -n '/^```sh/,/^```$/{/^```/!p}'; }
    try_moving() {
        local old=(etcdctl --endpoints 127.0.0.1:12379)
        etcd --{listen,advertise}-client-urls=http://127.0.0.1:12379 2> etcd.log &
        soon get 127.0.0.1:12379/health
        id=$("${old[@]}" lease grant 600 | cut -d ' ' -f 2)
        "${old[@]}" put leased $'\xff\n' --lease "$id"
        for n in 1 2 3; do printf '\n%s\n\n\n' "$(seq -f "put k$n-%g v" 100)" | "${old[@]}" txn > /dev/null; done
        eval "$(block 'Move the data')"
        cmp <("${old[@]}" get '' --prefix) <(etcdctl get '' --prefix)
        says '[leased]' etcdctl lease timetolive --keys "$id"
        cmp <("${old[@]}" get '' --prefix -w json | jq .kvs) <(etcdctl get '' --prefix -w json | jq .kvs)
        etcdctl get leased -w json | jq -e '.header.revision > 1000000'
        kill $(jobs -pr)
        wait $(jobs -pr) || true
    }
    try_users() {
        kvnode certs init --cluster n1=127.0.0.1:7217
        kvnode init --name n1 --data-dir secure --cluster n1=127.0.0.1:7217
        kvnode run --data-dir secure --tls certs/node-n1.pem 2> secure.log &
        export KVCLI_TLS=certs/client-admin.pem
        kvcli wait
        kvcli user add admin
        kvcli user grant admin admin --all
        eval "$(block 'TLS and users')"
        grep 'permission denied' <(etcdctl --user "app:$(cat app.token)" get other 2>&1)
    }
    # Keys expire and are taken over, and the history is compacted right behind busy writers.
    try_mirror() {
        local standby=127.0.0.2:12379 ours=(etcdctl --endpoints 127.0.0.2:2379)
        cd "$(mktemp -d)"
        etcd --{listen,advertise}-client-urls=http://$standby 2> standby.log &
        store 127.0.0.2
        soon get $standby/health
        "${ours[@]}" make-mirror $standby & mirror=$!
        arrives() { ! kill -0 $mirror || [ "$(etcdctl --endpoints $standby get "$1")" ]; }
        kvcli put begun yes
        soon arrives begun
        for n in 1 2 3; do
            while kvcli incr "busy/$n"; do
                kvcli cas --absent --ttl 100ms leader "$n" || true
            done &> /dev/null &
        done
        for n in $(seq 20); do
            seq -f $'burst/%g\tv' 200 | kvcli load &
            "${ours[@]}" compact "$(kvcli -o json incr count | jq .position)"
        done
        kvcli put ended yes
        soon arrives ended
        kill -0 $mirror
        kill $(jobs -pr)
    }
    check moving
    check mirror
    check users
}

# example COMMAND...: all of them print the same.
example() {
    store 127.0.0.1
    check example says $'color is green\ncolor is now blue\nholding the lock' timeout 120 "$@"
}

judge_python() {
    local python=$installed/python/usr/bin/python
    echo "version $("$python" -c 'import importlib.metadata as m; print(m.version("etcd3gw"))')"
    store 127.0.0.1
    "$python" -W ignore -m unittest --buffer --verbose etcd3gw.tests.test_etcd3gw 2>&1 | tee tests.log |
        sed -nE 's/.*\.(test_\w+).* \.\.\. ok$/ok \1/p; s/.*\.(test_\w+).* \.\.\. .*/FAILED \1/p'
}

judge_example_python() { example "$installed/python/usr/bin/python" "$examples/example.py"; }
judge_example_node() { example env NODE_PATH="$installed/node/node_modules" node "$examples/example.js"; }
judge_example_go() {
    # Debian has the client of etcd 3.4, whose package has another path.
    sed 's|etcd/client/v3|etcd/clientv3|' "$examples/example.go" > example.go
    GO111MODULE=off GOPATH=/usr/share/gocode go build example.go
    example ./example
}

judge_rust() {
    echo "version $(sed -n '0,/^version/s/^version = "\(.*\)"/\1/p' "$installed/rust/crate/Cargo.toml")"
    store 127.0.0.1
    for program in "$installed"/rust/*.test; do
        for name in $("$program" --list | sed -n 's/: test$//p'); do
            case ${name#test_} in
                auth* | role | user | cluster | hash* | move_leader)
                    echo "excluded $name unimplemented" ;;
                *) check "$name" says '1 passed' \
                    timeout 120 "$program" --include-ignored --exact "$name" ;;
            esac
        done
    done
}

# Each test gets a new store, and three run at a time. ONLY=REGEX chooses some.
# `-test.short` skips none of these tests. It only turns off their search for goroutines that are
# left in the test's own process, which on a busy machine finds some that are just about to end.
judge_go() {
    echo "version $(dpkg-query --show --showformat '${source:Upstream-Version}' golang-etcd-server-dev)"
    for lane in 1 2 3; do
        sed -En "/^#/d; /${ONLY:-.}/p" "$here/etcd-tests.txt" | sed -n "$lane~3p" | while read -r package name reason; do
            [ -z "$reason" ] || { echo "excluded $name $reason"; continue; }
            mkdir "$name"
            (
                cd "$name"
                store 127.0.0.$lane
                ENDPOINT=127.0.0.$lane:2379 check "$name" \
                    "$installed/go/$package.test" -test.run "^$name\$" -test.short -test.timeout 3m
                { kill -9 $(cat ./*.pid); wait; } 2> /dev/null
            )
            rm -r "$name"
        done &
        lanes+=($!)
    done
    for lane in "${lanes[@]}"; do wait "$lane"; done
}

kubernetes_version() { echo "version $(kube-apiserver --version | grep -oP 'v\K[0-9.]+')"; }

judge_kubernetes() {
    kubernetes_version
    store 127.0.0.1
    gateway 127.0.0.2 "$KVCLI_ENDPOINTS"
    kill_leader_and_gateway() {
        n=$(leader) && kill -9 "$(cat "n$n.pid")" && kill -9 "$(cat gateway-127.0.0.2.pid)"
    }
    export -f leader kill_leader_and_gateway
    CONTROLLERS=1 FAULT=kill_leader_and_gateway "$here/kubernetes.sh" 127.0.0.1:2379,127.0.0.2:2379
}

# Each node has a gateway, and all have their default settings.
judge_kubernetes_load() {
    kubernetes_version
    node_flags= gateway_flags=
    store 127.0.0.1
    for n in 2 3; do gateway 127.0.0.$n "$KVCLI_ENDPOINTS"; done
    pause_leader() {
        pid=$(cat "n$(soon leader).pid")
        kill -STOP "$pid"
        sleep 5
        kill -CONT "$pid"
    }
    kill_leader() {
        n=$(soon leader)
        kill -9 "$(cat "n$n.pid")" "$(cat "gateway-127.0.0.$n.pid")"
        sleep 5
        start_node 127.0.0.1 "$n"
        gateway "127.0.0.$n" "$KVCLI_ENDPOINTS"
    }
    export -f soon get leader start_node gateway pause_leader kill_leader
    PAUSE=pause_leader KILL=kill_leader python3 -u "$here/kubernetes-load.py" 127.0.0.{1,2,3}:2379
}

judge_kubernetes_load_uncached() { CACHE=0 judge_kubernetes_load; }

judge_patroni() {
    echo "version $(patroni --version | cut -d ' ' -f 2)"
    store 127.0.0.1
    local bin=(/usr/lib/postgresql/*/bin)
    start() {
        cat > "p$1.yml" <<END
scope: judge
name: p$1
etcd3: {hosts: "127.0.0.1:2379"}
restapi: {listen: "127.0.1.1:800$1", connect_address: "127.0.1.1:800$1"}
watchdog: {mode: "off"}
bootstrap:
  dcs: {ttl: 20, loop_wait: 2, retry_timeout: 5}
postgresql:
  listen: 127.0.1.1:543$1
  connect_address: 127.0.1.1:543$1
  bin_dir: ${bin[-1]}
  data_dir: $PWD/p$1
  pgpass: $PWD/p$1.pass
  parameters: {unix_socket_directories: $PWD}
  pg_hba: [host all all 127.0.0.0/8 trust, host replication all 127.0.0.0/8 trust]
  authentication: {superuser: {username: postgres}, replication: {username: copy, password: copy}}
END
        setpriv --reuid postgres --regid postgres --clear-groups --reset-env patroni "p$1.yml" &> "p$1.log" &
        echo $! > "p$1.pid"
    }
    sql() { "${bin[-1]}/psql" --host 127.0.1.1 --port "543$1" --username postgres --command "$2"; }
    try_primary() { start 1; soon get 127.0.1.1:8001/leader; soon sql 1 "create table t as select 'kept'"; }
    try_replica() { start 2; soon get 127.0.1.1:8002/replica; soon says kept sql 2 'table t'; }
    try_failover() {
        kill -9 "$(cat p1.pid)" "$(head -n 1 p1/postmaster.pid)"
        soon get 127.0.1.1:8002/primary
        soon sql 2 "insert into t values ('new')"
        says p2 kvcli get /service/judge/leader
    }
    for name in primary replica failover; do check $name; done
}

judge_traefik() {
    echo "version $(sed -n 's/.*traefik-\([0-9.]*\)-.*/\1/p' <(ls "$installed/conda/usr/conda-meta"))"
    store 127.0.0.1
    route() { kvcli put traefik/http/routers/a/rule "Path(\`$1\`)"; soon get "127.0.0.1:8000$1"; }
    kvcli put traefik/http/routers/a/service ping@internal &> /dev/null
    traefik --providers.etcd.endpoints=127.0.0.1:2379 --entrypoints.web.address=127.0.0.1:8000 \
        --ping.manualrouting --global.checknewversion=false &> traefik.log &
    try_route() { route /old; }
    try_change() { route /new; ! get 127.0.0.1:8000/old; }
    for name in route change; do check $name; done
}

"judge_${1//-/_}"
