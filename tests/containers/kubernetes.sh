#!/usr/bin/env bash
# Runs the commands of docs/operate/kubernetes.md on a Kubernetes of its own. sandbox.sh explains
# the variables.
. "$(dirname "$0")/sandbox.sh"
. "$sources/tests/containers/control-plane.sh"
page=docs/operate/kubernetes.md
manifests=packaging/kubernetes
through_service=(--endpoints kvraft.kvraft.svc --tls certs/client-admin.pem)

diagnose() {
    kubectl get pods,pvc --output wide
    kubectl events | tail -n 30
    for pod in $(kubectl get pods --output name); do kubectl logs --prefix --tail 15 "$pod"; done
}

admin() { kvcli "${through_service[@]}" "$@"; }

has_voters() { soon prints "healthy: $1/$1 voters*" admin status; }

etcd_client() {
    etcdctl --endpoints https://etcd.kvraft.svc:2379 --cacert certs/ca.crt \
        --cert certs/client-etcd-client.crt --key certs/client-etcd-client.key "$@"
}

start_with_the_last_release() {
    follow Prepare
    follow Prepare 2
    follow Prepare 3
    docker tag kvraft:old "$repository:old"
    docker push --quiet "$repository:old"
    sed -i 's/newTag: .*/newTag: old/' $manifests/kustomization.yaml
    follow 'Without cert-manager'
    follow 'Without cert-manager' 2
    follow 'Start the cluster'
    follow 'Start the cluster' 2
    has_voters 3
    prints world admin get hello
    prints "$old_version" kubectl exec kvraft-0 -- kvnode --version
}

add_the_gateway() {
    follow 'The gateway'
    soon fails '*permission denied*' etcd_client get hello
    follow 'The gateway' 2
    etcd_client put through gateway
    prints gateway admin get through
}

grow() {
    follow 'Grow and shrink'
    has_voters 5
    sed -i.five 's/replicas: 5/replicas: 3/' $manifests/kvraft.yaml
    fails '*Set `replicas: 5` in kvraft.yaml*' kubectl apply --kustomize $manifests
    prints 5 kubectl get statefulset kvraft --output 'jsonpath={.spec.replicas}'
    mv $manifests/kvraft.yaml{.five,}
}

upgrade() {
    start_writer "${through_service[@]}"
    follow Upgrade
    stop_writer "${through_service[@]}"
    has_voters 5
    for pod in kvraft-{0..4}; do prints "$new_version" kubectl exec $pod -- kvnode --version; done
}

shrink() {
    follow 'Grow and shrink' 2
    kubectl apply --kustomize $manifests
    has_voters 3
}

# Deletes the data of these pods, and makes their nodes start again.
lose_volumes() {
    local pod volume
    for pod; do
        volume=$(kubectl get pvc "data-$pod" --output 'jsonpath={.spec.volumeName}')
        mv "/var/lib/volumes/${volume#volume-}/node" "$(mktemp --directory)"
    done
    kubectl delete pod "$@"
}

replace_a_volume() {
    lose_volumes kvraft-2
    soon prints '*kvcli member replace*' kubectl logs kvraft-2
    follow 'A volume is lost'
    has_voters 3
    prints world kubectl exec kvraft-2 -- kvcli --endpoints localhost get --stale hello
}

recover() {
    follow 'Back up'
    admin put hello 'after the backup'
    admin wait --all
    lose_volumes kvraft-0 kvraft-2
    fails '*' kubectl exec kvraft-1 -- kvcli put hello 'without a majority' --timeout 5s
    follow 'Recover from a survivor'
    follow 'Recover from a survivor' 2
    follow 'Start the new cluster'
    has_voters 3
    # The write without a majority had an unknown outcome.
    prints '@(after the backup|without a majority)' admin get hello
}

restore() {
    admin put hello 'after the backup'
    mv monday.backup good.backup
    head --bytes=-1 good.backup > monday.backup
    paste 'Restore a backup'
    prints 'after the backup' admin get hello
    mv good.backup monday.backup
    follow 'Restore a backup'
    follow 'Start the new cluster'
    has_voters 3
    prints world admin get hello
    soon prints world etcd_client get --print-value-only hello
}

renew() {
    local serial
    follow 'Without cert-manager' 2
    serial=$(openssl x509 -in certs/node-kvraft.crt -noout -serial)
    for pod in kvraft-{0..2}; do
        soon prints "$serial" served_certificate $pod.peers.kvraft.svc:7117 -serial
    done
    has_voters 3
}

# Docker only builds and pushes here, so it must leave the firewall alone.
start_docker docker dockerd --iptables=false --bridge=none
make_image
make_old_image
start_kubernetes
start_with_the_last_release
add_the_gateway
grow
upgrade
shrink
replace_a_volume
recover
restore
renew
echo "== $SECONDS s: passed"
