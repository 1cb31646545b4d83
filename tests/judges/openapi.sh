#!/usr/bin/env bash
# openapi.sh PROGRAMS SCHEMATHESIS SEED: sends valid and invalid requests to a follower of three real
# nodes, and compares the responses with the OpenAPI file that it serves.
# `cargo xtask soak openapi` runs it.
set -euo pipefail
PATH=$1:$PATH
net=127.$((RANDOM % 250 + 1)).$((RANDOM % 250))
dir=$(mktemp -d)
trap 'kill $(jobs -p); wait; rm -rf "$dir"' EXIT
cd "$dir"
export KVCLI_CONFIG=/dev/null KVCLI_ENDPOINTS=$net.1 no_proxy='*'

for n in 1 2 3; do
    kvnode init --data-dir n$n --name n$n --cluster "n1=$net.1:7217,n2=$net.2:7217,n3=$net.3:7217" \
        &> n$n.log
    setpriv --pdeathsig KILL kvnode run --data-dir n$n --listen-client "$net.$n:7117" \
        --listen-http "$net.$n:7317" &>> n$n.log &
done
kvcli wait --all
kvcli transfer-leader n1

# A watch never ends. The checks that are left out assume that a schema alone decides which requests
# are accepted, but it cannot say that parameters exclude each other or that a position must exist.
checks=not_a_server_error,status_code_conformance,content_type_conformance
checks+=,response_headers_conformance,response_schema_conformance,unsupported_method
"$2" run "http://$net.2:7317/openapi.yaml" --url "http://$net.2:7317" --seed "$3" \
    --checks $checks --exclude-path /watch --max-examples 200 --request-timeout 45
kvcli status
