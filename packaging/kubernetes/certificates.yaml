# For cert-manager: a CA for this cluster alone, and the certificates of the nodes, of the client
# `admin` and of the gateways. Nodes and gateways use renewed files at once.
apiVersion: cert-manager.io/v1
kind: Issuer
metadata: {name: self-signed, namespace: kvraft}
spec:
  selfSigned: {}
---
apiVersion: cert-manager.io/v1
kind: Certificate
metadata: {name: ca, namespace: kvraft}
spec:
  isCA: true
  secretName: ca
  commonName: kvraft CA
  duration: 87600h
  privateKey: {algorithm: ECDSA, size: 256, rotationPolicy: Never}
  issuerRef: {name: self-signed}
---
apiVersion: cert-manager.io/v1
kind: Issuer
metadata: {name: ca, namespace: kvraft}
spec:
  ca: {secretName: ca}
---
# All pods of a StatefulSet mount the same secret, so it names all members, and two more to grow.
apiVersion: cert-manager.io/v1
kind: Certificate
metadata: {name: node, namespace: kvraft}
spec:
  secretName: node-tls
  commonName: kvraft-node
  subject:
    organizationalUnits: [kvraft node] # a node accepts a member that it does not know yet only with this mark
  dnsNames: [kvraft-0, kvraft-1, kvraft-2, kvraft-3, kvraft-4, "*.peers.kvraft.svc", kvraft, kvraft.kvraft, kvraft.kvraft.svc, kvraft.kvraft.svc.cluster.local, localhost]
  ipAddresses: [127.0.0.1, "::1"] # for `kubectl port-forward`
  usages: [digital signature, server auth, client auth]
  duration: 8760h
  renewBefore: 1440h # kvraft warns 30 days before the end
  privateKey: {algorithm: ECDSA, size: 256, encoding: PKCS8}
  issuerRef: {name: ca}
---
# The common name is the user.
apiVersion: cert-manager.io/v1
kind: Certificate
metadata: {name: admin, namespace: kvraft}
spec:
  secretName: admin-tls
  commonName: admin
  usages: [digital signature, client auth]
  duration: 8760h
  renewBefore: 1440h # kvraft warns 30 days before the end
  privateKey: {algorithm: ECDSA, size: 256, encoding: PKCS8}
  issuerRef: {name: ca}
---
# The gateways of kvetcd.yaml show this certificate to their clients.
apiVersion: cert-manager.io/v1
kind: Certificate
metadata: {name: kvetcd, namespace: kvraft}
spec:
  secretName: kvetcd-tls
  commonName: kvetcd
  dnsNames: [etcd, etcd.kvraft, etcd.kvraft.svc, etcd.kvraft.svc.cluster.local]
  usages: [digital signature, server auth]
  duration: 8760h
  privateKey: {algorithm: ECDSA, size: 256, encoding: PKCS8}
  issuerRef: {name: ca}
---
# They show this one to the nodes, as the user `kvetcd`.
apiVersion: cert-manager.io/v1
kind: Certificate
metadata: {name: kvetcd-cluster, namespace: kvraft}
spec:
  secretName: kvetcd-cluster-tls
  commonName: kvetcd
  usages: [digital signature, client auth]
  duration: 8760h
  privateKey: {algorithm: ECDSA, size: 256, encoding: PKCS8}
  issuerRef: {name: ca}
---
# A gateway's client with this certificate acts as the user `kvetcd`. Others need a token.
apiVersion: cert-manager.io/v1
kind: Certificate
metadata: {name: etcd-client, namespace: kvraft}
spec:
  secretName: etcd-client-tls
  commonName: etcd-client
  usages: [digital signature, client auth]
  duration: 8760h
  privateKey: {algorithm: ECDSA, size: 256, encoding: PKCS8}
  issuerRef: {name: ca}
