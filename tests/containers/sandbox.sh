# The start of the scripts in this directory. It runs the script again on a machine of its own, made
# of namespaces and a layer in memory over this machine's files. Nothing in there can reach a
# network or change a file outside, and all of it ends with the script, even if that is killed.
#
# The scripts need root, and get their directories from these variables:
#
#   DIST    has the tarball from `cargo xtask dist`
#   OLD     has kvnode and kvcli of the last release, for upgrades
#   TOOLS   is where tests/judges/install.sh has installed what the soak needs
#   RUST    is Rust's sysroot, to compile in a container
#   CRATES  is Cargo's directory `registry`, for the same purpose
set -euo pipefail
sources=$(realpath "$(dirname "$0")/../..")
directories=(DIST OLD TOOLS RUST CRATES)

# Moves this process into a new control group in each hierarchy, below which the containers get
# theirs. Control groups outlive their processes, so a detached process removes them afterwards.
join_control_groups() {
    local names path parent file group groups=()
    while IFS=: read -r _ names path; do
        parent=/sys/fs/cgroup/${names#name=}$path
        # In version 2, a group that has processes cannot pass controllers on, unless it is the top.
        [ -n "$names" ] || parent=/sys/fs/cgroup
        [ ! -e "$parent/cgroup.procs" ] || groups+=("$parent/kvraft-containers-$$")
    done < /proc/self/cgroup
    env -i setsid --fork sh -c 'tail --pid=$0 --sleep-interval=0.2 --follow /dev/null
        for try in $(seq 60); do find "$@" -depth -type d -delete; ls -d "$@" | grep . || exit
        sleep 1; done' $$ "${groups[@]}" < /dev/null &> /dev/null
    for group in "${groups[@]}"; do
        mkdir "$group"
        for file in cpuset.cpus cpuset.mems; do
            [ ! -e "$group/../$file" ] || cat "$group/../$file" > "$group/$file"
        done
        echo $$ > "$group/cgroup.procs"
    done
}

# Mounts the control groups at $1, with those that this process has joined at the top.
mount_control_groups() {
    local names
    if [ -e /sys/fs/cgroup/cgroup.controllers ]; then
        mount -t cgroup2 cgroup "$1"
        mkdir "$1/init"
        echo $$ > "$1/init/cgroup.procs"
        sed 's/[a-z_]\+/+&/g' "$1/cgroup.controllers" > "$1/cgroup.subtree_control"
        return
    fi
    mount -t tmpfs cgroup "$1"
    for names in $(cut -d: -f2 /proc/self/cgroup); do
        mkdir "$1/${names#name=}"
        mount -t cgroup -o "${names/name=/none,name=}" cgroup "$1/${names#name=}"
    done
}

# Makes the layer in memory the root directory, and lists the directories' variables in `variables`.
change_root() {
    local layer=/sys/fs/fuse dir name # any directory will do that hides nothing of ours
    mount -t tmpfs layer $layer
    mkdir $layer/{upper,work,root}
    mount -t overlay layer -o lowerdir=/,upperdir=$layer/upper,workdir=$layer/work $layer/root
    cd $layer/root
    mount --rbind /dev dev
    mount -t sysfs -o ro sysfs sys
    mount_control_groups sys/fs/cgroup
    mount -t proc proc proc
    # Engines and the kubelet would change these settings, which are the same in all namespaces.
    for dir in proc/sys/{kernel,vm}; do mount --bind -o ro $dir $dir; done
    for dir in run tmp var/lib var/log; do mount -t tmpfs empty $dir; done
    for name in sources "${directories[@]}"; do
        [ -n "${!name:-}" ] || continue
        mkdir -p ".${!name}"
        mount --bind -o ro "${!name}" ".${!name}"
        variables+=("$name=${!name}")
    done
    pivot_root . mnt
    umount --lazy /mnt
    mount --make-rshared /
}

if [ -z "${KVRAFT_SANDBOX:-}" ]; then
    join_control_groups
    KVRAFT_SANDBOX=new exec unshare --mount --pid --net --uts --ipc --cgroup --fork --kill-child \
        bash "$(realpath "$0")" "$@"
elif [ "$KVRAFT_SANDBOX" = new ]; then
    change_root
    ip link set lo up
    hostname sandbox
    rm -f /etc/{hosts,resolv.conf}
    echo 127.0.0.1 localhost sandbox > /etc/hosts
    echo nameserver 192.0.2.1 > /etc/resolv.conf # unreachable, like every address outside
    mkdir /run/{home,logs,tree}
    # This shell stays as process 1, which collects orphans. The user's settings stay outside.
    env -i KVRAFT_SANDBOX=ready HOME=/run/home PATH="$PATH:/usr/sbin:/sbin" KVCLI_TIMEOUT=2m \
        "${variables[@]}" timeout --verbose --kill-after=1m 2h bash "$0" "$@" < /dev/null
    exit
fi

PATH=${TOOLS:+$TOOLS/etcd/usr/bin:}$PATH
cd /run/tree
cp -r "$sources/packaging" .
version=$(sed -n 's/^version = "\(.*\)"/\1/p' "$sources/Cargo.toml")
release=kvraft-$version-$(uname -m)-linux
trap '[ $? = 0 ] || { echo "FAILED: $BASH_COMMAND"; set +e; diagnose; tail /run/logs/*; } >&2' EXIT

# block HEADING [NUMBER]: prints the first block of commands under a heading of $page, or another.
block() {
    awk -v heading="$1" -v number="${2:-1}" '
        /^```/ { inside = !inside; chosen = $0 == "```sh" && here && ++count == number; next }
        !inside && sub(/^#+ /, "") { here = $0 == heading }
        chosen { print; found = 1 }
        END { if (!found) print "echo the page lacks this block; exit 1" }' "$sources/$page"
}

# follow HEADING [NUMBER]: runs such a block in this shell, which ends if a command fails.
follow() {
    echo "== $SECONDS s: $*"
    eval "$(block "$@")"
}

# paste HEADING [NUMBER]: runs such a block as a terminal would, which goes on after a failure.
paste() {
    echo "== $SECONDS s: $*, whatever fails"
    (set +e; eval "$(block "$@")"; exit 0)
}

# soon COMMAND: repeats a command until it succeeds.
soon() {
    local end=$((SECONDS + 300))
    until "$@" > /run/logs/soon 2>&1; do
        ((SECONDS < end)) || { echo "never succeeded: $*" >&2; return 1; }
        sleep 0.5
    done
    cat /run/logs/soon
}

# prints PATTERN COMMAND: succeeds if the command does, and its output matches the pattern.
prints() {
    local output
    output=$("${@:2}") && [[ $output == $1 ]] && return
    echo "expected $1 from ${*:2}, but got: $output" >&2
    return 1
}

# fails PATTERN COMMAND: succeeds if the command fails, with a message that matches the pattern.
fails() {
    local output
    ! output=$("${@:2}" 2>&1) && [[ $output == $1 ]] && return
    echo "expected ${*:2} to fail with $1, but got: $output" >&2
    return 1
}

# start_writer OPTIONS: increments a counter with `kvcli OPTIONS` until `stop_writer`.
start_writer() {
    rm -f /run/stop
    (
        until [ -e /run/stop ]; do kvcli "$@" incr writes > /dev/null; echo; sleep 0.1; done
    ) > /run/writes &
    writer=$!
}

# stop_writer OPTIONS: checks that no write has failed, and that each took effect exactly once.
stop_writer() {
    touch /run/stop
    wait $writer
    prints "$(wc -l < /run/writes)" kvcli "$@" get writes
    echo "$(wc -l < /run/writes) writes, and none failed"
}

# served_certificate ADDRESS OPTION: prints a part of a server's certificate.
served_certificate() {
    { openssl s_client -connect "$1" 2> /dev/null || true; } | openssl x509 -noout "$2"
}

# start_docker NAME COMMAND: starts an engine with that command line, and makes `docker` use it.
start_docker() {
    rm -rf /etc/docker
    export DOCKER_HOST=unix:///run/$1.sock
    "${@:2}" --host "$DOCKER_HOST" --data-root "/var/lib/$1" --exec-root "/run/$1" \
        --pidfile "/run/$1.pid" --exec-opt native.cgroupdriver=cgroupfs &> "/run/logs/$1" &
    soon docker version --format 'Docker Engine {{.Server.Version}}'
}

# Makes the image from the tarball as the page says, and installs the tarball's programs.
make_image() {
    cp "$DIST"/kvraft-*-linux.tar.gz .
    page=docs/operate/containers.md follow 'Make the image'
    PATH=$PWD/$release/bin:$PATH
    add_libraries "kvraft:$version" "$release/bin/kvnode"
}

# Makes the image kvraft:old, with the node and the client of the last release.
make_old_image() {
    cp -r "$release" /run/old
    cp "$OLD"/{kvnode,kvcli} /run/old/bin
    docker build --quiet --file /run/old/share/kvraft/Dockerfile --tag kvraft:old /run/old
    add_libraries kvraft:old "$OLD/kvnode"
    old_version=$("$OLD/kvnode" --version)
    new_version=$(kvnode --version)
    [ "$old_version" != "$new_version" ]
}

# add_libraries IMAGE PROGRAM: adds the libraries that a program needs to an image. A release needs
# none, but the programs that were built for other tests are linked dynamically. They also
# share the machine with those tests, so they get a long timeout.
add_libraries() {
    local libraries dir
    libraries=$(ldd "$2" 2> /dev/null | grep -o '/[^ ]*') || return 0
    dir=$(mktemp -d)
    cp --parents $libraries "$dir"
    printf '%s\n' "FROM $1" 'COPY . /' "ENV KVCLI_TIMEOUT=$KVCLI_TIMEOUT" > "$dir/Dockerfile"
    docker build --quiet --tag "$1" "$dir"
}
