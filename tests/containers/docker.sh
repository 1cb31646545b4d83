#!/usr/bin/env bash
# docker.sh short|all|image: runs the commands of docs/operate/containers.md with a Docker Engine of
# its own. sandbox.sh explains the variables.
. "$(dirname "$0")/sandbox.sh"
page=docs/operate/containers.md

diagnose() {
    docker ps --all
    for container in $(docker ps --all --quiet); do docker logs --tail 15 "$container"; done
}

has_voters() { prints "healthy: $1/$1 voters*" docker compose exec n1 kvcli status; }

address_of() {
    docker inspect --format '{{range .NetworkSettings.Networks}}{{.IPAddress}}{{end}}' "kvraft-$1-1"
}

is_healthy() { prints healthy docker inspect --format '{{.State.Health.Status}}' "$1"; }

found() {
    docker compose version
    follow Compose
    has_voters 3
    prints world curl --silent --fail http://127.0.0.1:7317/kv/hello
}

kill_and_return_at_a_new_address() {
    local before
    before=$(address_of n1)
    docker compose exec n1 kvcli transfer-leader n1
    follow 'Kill a node'
    # Another cluster's node takes the address, so a member that remembers it gets a wrong answer.
    docker run --detach --name intruder --network kvraft_default "kvraft:$version" dev --insecure
    follow 'Kill a node' 2
    [ "$(address_of n1)" != "$before" ]
    soon has_voters 3
    prints again kvcli --endpoints 127.0.0.1:7117 get --stale hello
    docker rm --force --volumes intruder
}

restart_in_another_network() {
    local subnet
    subnet=$(docker network inspect --format '{{(index .IPAM.Config 0).Subnet}}' kvraft_default)
    follow 'Stop and start the cluster'
    docker network create --subnet "$subnet" intruder
    follow 'Stop and start the cluster' 2
    soon has_voters 3
    prints again kvcli get hello
    docker network rm intruder
}

back_up_and_restore() {
    follow 'Back up and restore'
    prints 600 stat --format=%a monday.backup
    kvcli put hello 'after the backup'
    mv monday.backup good.backup
    head --bytes=-1 good.backup > monday.backup
    paste 'Back up and restore' 2
    prints 'after the backup' kvcli get hello
    mv good.backup monday.backup
    sed -i.good "s/kvraft:$version/kvraft:missing/" packaging/compose.yaml
    paste 'Back up and restore' 2
    prints 'after the backup' kvcli get hello
    mv packaging/compose.yaml{.good,}
    docker compose run -T n2 --version # its container stays, and refers to the volume
    follow 'Back up and restore' 2
    has_voters 3
    prints again kvcli get hello
    prints 'n1?n2?n3' docker compose ps --services
}

# A request that fails is logged at once, and then repeated for minutes.
open_bucket() {
    timeout --foreground 20 docker compose exec --env AWS_ENDPOINT_URL=https://127.0.0.1:1 --env AWS_SKIP_SIGNATURE=true \
        "$@" archive kvarchive status s3://bucket
}

start_archive() {
    follow 'Archive the log'
    soon docker compose exec archive kvarchive status /data/archive
    follow 'Archive the log' 2
    kvcli backup verify latest.backup
    # Without the image's CAs, the archiver fails before it tries to connect.
    fails '*Connection refused*' open_bucket
    fails '*No CA certificates*' open_bucket --env SSL_CERT_FILE=/dev/null
}

# The restore has deleted the volumes of the cluster, but must have left that of the archive.
use_and_delete_archive() {
    docker compose run --rm -T archive extract /data/archive - > latest.backup
    kvcli delete hello
    kvcli load latest.backup
    prints 'after the backup' kvcli get hello
    follow 'Archive the log' 3
}

remove() {
    follow 'Remove the cluster'
    prints '' docker ps --all --quiet
    prints '' docker volume ls --quiet
    prints '' docker network ls --quiet --filter type=custom
}

short() {
    make_image
    follow 'Make the image' 3
    found
    kill_and_return_at_a_new_address
    start_archive
    back_up_and_restore
    use_and_delete_archive
    remove
}

# The cluster starts with the last release, and has five members by the time it is upgraded.
grow_and_upgrade() {
    make_old_image
    sed -i "s/kvraft:$version/kvraft:old/" packaging/compose.yaml
    found
    follow 'Add members'
    follow 'Add members' 2
    has_voters 5
    ETCDCTL_DIAL_TIMEOUT=2m ETCDCTL_COMMAND_TIMEOUT=2m follow 'Start the gateway'
    prints "$old_version" docker compose exec n5 kvnode --version

    cp "$sources/packaging/compose.yaml" packaging
    start_writer
    follow Upgrade
    stop_writer
    has_voters 5
    for service in n{1..5} etcd; do
        prints "$new_version" docker compose exec $service kvnode --version
    done
    soon prints world etcdctl get --print-value-only hello
}

# on NUMBER: makes `docker` use the engine of that machine.
on() { DOCKER_HOST=unix:///run/machine$1.sock; }

start_node() {
    on "$1"
    eval "$(block 'Three machines' 2 | sed "1s/1 address=10.0.0.1/$1 address=10.0.0.$1/")"
}

three_machines() {
    docker save --output /run/image.tar "kvraft:$version"
    ip link add lan up type bridge
    ip address add 10.0.0.254/24 dev lan
    iptables --insert FORWARD --in-interface lan --jump ACCEPT
    follow 'Three machines'
    for n in 1 2 3; do
        ip netns add machine$n
        ip link add machine$n up master lan type veth peer eth0 netns machine$n
        printf '%s\n' "address add 10.0.0.$n/24 dev eth0" 'link set eth0 up' 'link set lo up' |
            ip -netns machine$n -batch -
        start_docker machine$n nsenter --net=/run/netns/machine$n dockerd
        docker load --input /run/image.tar
        start_node $n
    done
    follow 'Three machines' 3
    follow 'Three machines' 4

    start_writer
    for n in 1 2 3; do
        on $n
        follow 'Three machines' 5
        start_node $n
        kvcli wait --all
    done
    stop_writer
    soon is_healthy kvraft

    kvnode certs node n3 10.0.0.3 renewed.test
    eval "$(block 'Three machines' 2 | grep ^install)"
    soon prints '*renewed.test*' served_certificate 10.0.0.3:7117 -text
}

all() {
    short
    grow_and_upgrade
    kvcli put hello again
    back_up_and_restore
    restart_in_another_network
    follow 'Replace a lost volume'
    follow 'Replace a lost volume' 2
    has_voters 3
    prints again kvcli --endpoints 127.0.0.1:7119 get --stale hello
    soon is_healthy kvraft-n3-1
    remove
    three_machines
}

# Compiles in a container. The base image is a Debian with this machine's Rust and crates.
image() {
    local base
    base=$(sed -n 's/^FROM \(rust:[^ ]*\).*/\1/p' packaging/Dockerfile)
    mkdir -p /run/base/{usr/local,root/.cargo/registry}
    tar --extract --file "$TOOLS/debian/root.tar" --directory /run/base
    (cd "$RUST"; cp -r --parents bin lib share/doc/rust/COPYRIGHT* /run/base/usr/local)
    cp -r "$CRATES"/{cache,index} /run/base/root/.cargo/registry
    tar --create --directory /run/base . |
        docker import --change 'ENV PATH=/usr/local/bin:/usr/bin CARGO_NET_OFFLINE=true' - "$base"
    rm -r /run/base
    # Without buildx, `docker build` has only the old builder. Compose must share its layers.
    docker buildx version || export DOCKER_BUILDKIT=0
    cd "$sources"
    follow 'Make the image' 2
    docker cp "$(docker create --name programs "kvraft:$version"):/usr/bin" /run/bin
    docker rm --volumes programs
    PATH=/run/bin:$PATH
    follow 'Make the image' 3
    # Without the tag, Compose has to build. The layers stay, so that it need not compile again.
    docker tag "kvraft:$version" layers
    docker rmi "kvraft:$version"
    found
    remove
}

start_docker docker dockerd
"$@"
echo "== $SECONDS s: passed"
