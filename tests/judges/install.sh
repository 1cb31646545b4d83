#!/usr/bin/env bash
# install.sh DIR NAME...: installs judges from their packages into DIR/NAME, unless they are there.
# The jobs of `cargo xtask` run it for `--install`, after installing the Debian packages they need.
set -euo pipefail

# Prints the address of the mirror of Debian that this machine uses.
mirror() {
    apt-get indextargets --format '$(REPO_URI)' 'Label: Debian' | sed -n 1p | grep . ||
        { echo "apt knows no mirror of Debian: run apt-get update" >&2; exit 1; }
}

# Unpacks packages of Debian 13, whose programs in Go run on Debian 12, too.
unpack_from_trixie() {
    local mirror package apt=(apt-get -qq -o Dir::Etc::SourceList="$PWD/sources.list"
        -o Dir::Etc::SourceParts=- -o Dir::State::Lists="$PWD/lists" -o Dir::Cache="$PWD")
    mirror=$(mirror)
    echo "deb [signed-by=/usr/share/keyrings/debian-archive-keyring.gpg] $mirror trixie main" \
        > sources.list
    mkdir -p lists/partial
    "${apt[@]}" update
    "${apt[@]}" download "$@"
    for package in *.deb; do dpkg -x "$package" .; done
}

# etcd 3.5
install_etcd() { unpack_from_trixie etcd-server etcd-client; }

# Debian 12 has only version 1, which is not a plugin of `docker`.
install_compose() { unpack_from_trixie docker-compose; }

# What Rust's image adds to Rust, for the stage of packaging/Dockerfile that compiles.
install_debian() {
    mmdebstrap --quiet --variant=essential --include=ca-certificates,gcc,libc6-dev \
        bookworm root.tar "$(mirror)"
}

install_kubernetes() {
    micromamba create --quiet --yes --prefix "$PWD/usr" --channel conda-forge \
        kubernetes-{server,node,client}=1.34 coredns cni-plugins
    unpack_from_trixie docker-registry
}

install_conda() {
    micromamba create --quiet --yes --prefix "$PWD/usr" --channel conda-forge \
        kubernetes-server=1.34 kubernetes-client=1.34 traefik
}

# The rclone of Debian 12 has no S3 server.
install_rclone() {
    micromamba create --quiet --yes --prefix "$PWD/usr" --channel conda-forge 'rclone>=1.65'
}

install_python() {
    /usr/bin/python3 -m venv usr
    usr/bin/pip install --quiet 'etcd3gw==2.8.*' testtools oslotest
}

install_schemathesis() {
    /usr/bin/python3 -m venv usr
    usr/bin/pip install --quiet 'schemathesis==4.*'
}

# By default, npm waits for many minutes if a firewall drops its packets.
install_node() { timeout 90 npm install --loglevel error --fetch-retries 1 --prefix . etcd3@1.1.2; }

# The tests are unchanged. The function that makes their clients gets another endpoint.
install_go() {
    local package etcd=go.etcd.io/etcd
    mkdir -p src/$etcd
    cp -rL /usr/share/gocode/src/$etcd/integration src/$etcd/
    sed -i '/^func NewClientV3/,/^}/s/{m.grpcAddr}/{os.Getenv("ENDPOINT")}/' \
        src/$etcd/integration/cluster.go
    grep -q '"ENDPOINT"' src/$etcd/integration/cluster.go
    for package in integration clientv3/integration; do
        GO111MODULE=off GOPATH=$PWD:/usr/share/gocode \
            go test -vet=off -c -o $package.test $etcd/$package
    done
}

install_rust() {
    printf '%s\n' '[package]' 'name = "fetch"' 'edition = "2024"' '[lib]' 'path = "none.rs"' \
        '[dependencies]' 'etcd-client = "=0.21.1"' > Cargo.toml
    printf '%s\n' '[workspace]' 'exclude = ["crate"]' >> Cargo.toml
    local manifest
    manifest=$(cargo metadata --quiet --format-version 1 |
        jq -r '.packages[] | select(.name == "etcd-client").manifest_path')
    cp -rT "$(dirname "$manifest")" crate
    echo '[workspace]' >> crate/Cargo.toml
    CARGO_PROFILE_DEV_DEBUG=false cargo test --quiet --manifest-path crate/Cargo.toml --no-run \
        --target-dir built --test client --test namespace --message-format json |
        jq -r 'select(.executable) | .executable, .target.name + ".test"' | xargs -d '\n' -n 2 cp
}

for name in "${@:2}"; do
    [ ! -e "$1/$name/installed" ] || continue
    echo "installing $1/$name"
    mkdir -p "$1/$name"
    (cd "$1/$name"; "install_$name"; touch installed)
done
