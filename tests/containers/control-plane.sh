# Starts a Kubernetes with one machine in the sandbox, and a registry at registry.example.com.
PATH=$TOOLS/kubernetes/usr/bin:$PATH
machine=10.0.0.1

# daemon PROGRAM ARGUMENTS: starts a program in the background, with a log of its own.
daemon() { "$@" &> "/run/logs/$1" & }

start_registry() {
    echo 127.0.0.1 registry.example.com >> /etc/hosts
    cat > registry.yaml <<END
version: 0.1
storage: {filesystem: {rootdirectory: /var/lib/registry}}
http: {addr: "127.0.0.1:80"}
END
    daemon docker-registry serve registry.yaml
    soon curl --silent --fail http://registry.example.com/v2/ > /dev/null
}

# Each pod has a container that only holds its namespaces.
push_pause_image() {
    mkdir pause
    echo 'int main() { pause(); }' | cc -static -include unistd.h -x c -o pause/pause -
    printf '%s\n' 'FROM scratch' 'COPY pause /' 'CMD ["/pause"]' > pause/Dockerfile
    docker build --quiet --tag registry.example.com/pause pause
    docker push --quiet registry.example.com/pause
}

# All components share one certificate, and use it as admins.
start_api_server() {
    openssl req -x509 -newkey rsa:2048 -nodes -subj /O=system:masters/CN=admin \
        -addext subjectAltName=IP:$machine -keyout key -out crt 2> /dev/null
    daemon etcd --data-dir etcd
    daemon kube-apiserver --etcd-servers http://127.0.0.1:2379 --advertise-address $machine \
        --tls-cert-file crt --tls-private-key-file key --client-ca-file crt \
        --kubelet-client-certificate crt --kubelet-client-key key \
        --service-account-issuer api --service-account-key-file key \
        --service-account-signing-key-file key --service-cluster-ip-range 10.2.0.0/24
    export KUBECONFIG=$PWD/kubeconfig
    kubectl config set-cluster test --server https://$machine:6443 --certificate-authority crt
    kubectl config set-credentials admin --client-certificate crt --client-key key
    kubectl config set-context test --cluster test --user admin
    kubectl config use-context test
    soon kubectl get --raw /readyz > /dev/null
    daemon kube-controller-manager --kubeconfig kubeconfig --leader-elect=false \
        --service-account-private-key-file key --root-ca-file crt
    daemon kube-scheduler --kubeconfig kubeconfig --leader-elect=false
}

start_containerd() {
    mkdir cni
    cat > cni/pods.conflist <<END
{"cniVersion": "1.0.0", "name": "pods", "plugins": [{
    "type": "bridge", "isDefaultGateway": true, "hairpinMode": true,
    "ipam": {"type": "host-local", "subnet": "10.1.0.0/24"}}]}
END
    cat > containerd.toml <<END
version = 2
[plugins."io.containerd.grpc.v1.cri"]
sandbox_image = "registry.example.com/pause"
restrict_oom_score_adj = true
disable_apparmor = true
cni = {bin_dir = "$TOOLS/kubernetes/usr/lib/cni", conf_dir = "$PWD/cni"}
registry.mirrors."registry.example.com".endpoint = ["http://registry.example.com"]
END
    daemon containerd --config containerd.toml
    soon ctr version > /dev/null
}

start_kubelet() {
    # The kubelet insists on these settings, and must not change them for the whole machine.
    local setting file
    for setting in vm/{overcommit_memory=1,panic_on_oom=0} kernel/{panic=10,panic_on_oops=1} \
        kernel/keys/root_max{keys=1000000,bytes=25000000}; do
        file=$(mktemp)
        echo "${setting#*=}" > "$file"
        mount --bind "$file" "/proc/sys/${setting%=*}"
    done
    cat > kubelet.yaml <<END
apiVersion: kubelet.config.k8s.io/v1beta1
kind: KubeletConfiguration
authentication: {x509: {clientCAFile: $PWD/crt}, webhook: {enabled: false}}
authorization: {mode: AlwaysAllow}
cgroupsPerQOS: false
enforceNodeAllocatable: []
failSwapOn: false
clusterDomain: cluster.local
clusterDNS: [$machine]
resolvConf: ""
END
    daemon kubelet --config kubelet.yaml --kubeconfig kubeconfig --node-ip $machine
    soon kubectl wait node sandbox --for condition=Ready
}

# DNS answers are cached for 30 seconds as in most clusters, so nodes get outdated addresses.
start_services() {
    daemon kube-proxy --kubeconfig kubeconfig --conntrack-max-per-core 0 --oom-score-adj 0
    cat > Corefile <<END
. {
    bind $machine
    kubernetes cluster.local {
        kubeconfig $KUBECONFIG
        ttl 30
    }
    cache 30
}
END
    daemon coredns
    printf '%s\n' "nameserver $machine" 'search cluster.local' 'options ndots:5' > /etc/resolv.conf
}

# A volume is never used again after its claim is deleted, so a new claim gets an empty one.
create_volumes() {
    for number in {1..30}; do
        mkdir -p "/var/lib/volumes/$number"
        cat <<END
---
apiVersion: v1
kind: PersistentVolume
metadata: {name: volume-$number}
spec:
  capacity: {storage: 4Gi}
  accessModes: [ReadWriteOnce]
  local: {path: /var/lib/volumes/$number}
  nodeAffinity:
    required:
      nodeSelectorTerms: [matchExpressions: [{key: kubernetes.io/hostname, operator: Exists}]]
END
    done | kubectl create --filename - > /dev/null
}

start_kubernetes() {
    mkdir /run/kubernetes
    cd /run/kubernetes
    # The default route leads nowhere, but the addresses of services need one.
    ip link add lan up type bridge
    ip address add $machine/24 dev lan
    ip route add default dev lan
    start_registry
    push_pause_image
    start_api_server
    start_containerd
    start_kubelet
    start_services
    create_volumes
    cd /run/tree
}
