#!/bin/bash
# Validates the files for containers without a container engine: compose.yaml with Docker Compose, and kubernetes/ with a temporary API server.
# Needs root, docker-compose, etcd, kube-apiserver, kubectl, openssl and yq. It runs in namespaces of its own.
set -euo pipefail
[ $$ = 1 ] || exec unshare --net --pid --fork --kill-child --mount-proc "$0"
cd "$(dirname "$0")"
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
ip link set lo up
docker-compose --file compose.yaml config --quiet

openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=api -addext subjectAltName=IP:127.0.0.1 -keyout "$dir/key" -out "$dir/crt" 2>/dev/null
echo token,admin,admin,system:masters >"$dir/tokens"
etcd --data-dir "$dir/etcd" 2>"$dir/etcd.log" &
kube-apiserver --etcd-servers=http://127.0.0.1:2379 --advertise-address=127.0.0.1 --endpoint-reconciler-type=none --token-auth-file="$dir/tokens" \
    --tls-cert-file="$dir/crt" --tls-private-key-file="$dir/key" --service-account-issuer=api --service-account-key-file="$dir/key" \
    --service-account-signing-key-file="$dir/key" --service-cluster-ip-range=192.0.2.0/24 2>"$dir/api.log" &
api() { kubectl --kubeconfig=/dev/null --cache-dir="$dir/cache" --server=https://127.0.0.1:6443 --certificate-authority="$dir/crt" --token=token "$@"; }
until api get --raw /readyz >/dev/null 2>&1; do
    ((SECONDS < 180)) || { tail "$dir/api.log"; exit 1; }
    sleep 1
done
apply() { api apply --validate=strict --warnings-as-errors --filename "$1"; }
# This server does not know the resources of cert-manager.
{ kubectl kustomize kubernetes; echo ---; cat kubernetes/kvetcd.yaml; } |
    yq 'select(.apiVersion != "cert-manager.io/v1")' | apply -
api --namespace kvraft create serviceaccount default
apply kubernetes/restore.yaml
# The template of the StatefulSet as a pod, which is checked more strictly.
yq 'select(.kind == "StatefulSet") | {apiVersion: "v1", kind: "Pod", metadata, spec: .spec.template.spec}
    | .spec.volumes += [{name: "data", persistentVolumeClaim: {claimName: "data-kvraft-0"}}]' kubernetes/kvraft.yaml | apply -
echo valid
