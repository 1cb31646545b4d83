#!/usr/bin/env bash
# apiserver.sh DIR FLAG...: runs an unmodified kube-apiserver on 127.0.0.1, whose admin has $TOKEN.
# DIR gets its certificate server.crt, and apiserver.log.
set -euo pipefail
dir=$1
exec &>> "$dir/apiserver.log"
[ -e "$dir/server.crt" ] || openssl req -x509 -newkey rsa:2048 -nodes -days 1 \
    -subj /CN=kube-apiserver -addext subjectAltName=IP:127.0.0.1 \
    -keyout "$dir/server.key" -out "$dir/server.crt"
echo "$TOKEN,admin,admin,system:masters" > "$dir/tokens"
# A loopback address can be advertised only without the endpoint reconciler.
exec kube-apiserver \
    --bind-address=127.0.0.1 --advertise-address=127.0.0.1 --endpoint-reconciler-type=none \
    --tls-cert-file="$dir/server.crt" --tls-private-key-file="$dir/server.key" \
    --token-auth-file="$dir/tokens" --authorization-mode=RBAC \
    --service-account-issuer=https://127.0.0.1 --service-account-key-file="$dir/server.key" \
    --service-account-signing-key-file="$dir/server.key" \
    --service-cluster-ip-range=192.0.2.0/24 "${@:2}"
