# Three nodes with TLS. See docs/operate/kubernetes.md.
# The first time only: kubectl exec --namespace kvraft kvraft-0 -- kvnode found
apiVersion: v1
kind: Namespace
metadata:
  name: kvraft
  labels: {pod-security.kubernetes.io/enforce: restricted}
---
# A name for each pod. Nodes must reach each other before any of them is ready.
apiVersion: v1
kind: Service
metadata: {name: peers, namespace: kvraft}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {app.kubernetes.io/name: kvraft}
  ports:
    - {name: client, port: 7117}
    - {name: peer, port: 7217}
    - {name: https, port: 7317}
---
# For clients: the nodes that are ready.
apiVersion: v1
kind: Service
metadata: {name: kvraft, namespace: kvraft}
spec:
  selector: {app.kubernetes.io/name: kvraft}
  ports:
    - {name: client, port: 7117}
    - {name: https, port: 7317}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: {name: kvraft, namespace: kvraft}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {app.kubernetes.io/name: kvraft}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: kvraft
  namespace: kvraft
  labels: {app.kubernetes.io/name: kvraft}
spec:
  # One pod for each member. See keep-pods.yaml before you lower it.
  replicas: 3
  serviceName: peers
  podManagementPolicy: Parallel # no pod becomes ready alone
  minReadySeconds: 5
  selector:
    matchLabels: {app.kubernetes.io/name: kvraft}
  template:
    metadata:
      labels: {app.kubernetes.io/name: kvraft}
    spec:
      automountServiceAccountToken: false
      enableServiceLinks: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        fsGroup: 10001
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {type: RuntimeDefault}
      affinity: # one pod per machine, so that no single failure takes a majority
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels: {app.kubernetes.io/name: kvraft}
      containers:
        - name: kvnode
          image: kvraft
          imagePullPolicy: IfNotPresent
          args: [run]
          env:
            - name: KVNODE_NAME
              valueFrom:
                fieldRef: {fieldPath: metadata.name}
            # The first members. It stays as it is when the cluster grows.
            - name: KVNODE_CLUSTER
              value: kvraft-0=kvraft-0.peers.kvraft.svc:7217,kvraft-1=kvraft-1.peers.kvraft.svc:7217,kvraft-2=kvraft-2.peers.kvraft.svc:7217
            # All addresses of the pod, whether they are IPv4 or IPv6.
            - {name: KVNODE_LISTEN_CLIENT, value: "[::]:7117"}
            - {name: KVNODE_LISTEN_PEER, value: "[::]:7217"}
            - {name: KVNODE_LISTEN_HTTP, value: "[::]:7317"}
            - {name: KVNODE_ADVERTISE_CLIENT, value: "$(KVNODE_NAME).peers.kvraft.svc:7117"}
            - {name: KVNODE_ADVERTISE_PEER, value: "$(KVNODE_NAME).peers.kvraft.svc:7217"}
            - {name: KVNODE_ADVERTISE_HTTP, value: "$(KVNODE_NAME).peers.kvraft.svc:7317"}
            - {name: KVNODE_TLS_CERT, value: "/tls/node/tls.crt"}
            - {name: KVNODE_TLS_KEY, value: "/tls/node/tls.key"}
            - {name: KVNODE_TLS_CA, value: "/tls/node/ca.crt"}
            - {name: KVCLI_TLS_CERT, value: "/tls/admin/tls.crt"}
            - {name: KVCLI_TLS_KEY, value: "/tls/admin/tls.key"}
            - {name: KVCLI_TLS_CA, value: "/tls/admin/ca.crt"}
            - {name: KVCLI_ENDPOINTS, value: "kvraft-0.peers.kvraft.svc,kvraft-1.peers.kvraft.svc,kvraft-2.peers.kvraft.svc"}
          ports:
            - {name: client, containerPort: 7117}
            - {name: peer, containerPort: 7217}
            - {name: https, containerPort: 7317}
          # A node is alive also while it loads its data, or waits to be added.
          livenessProbe:
            httpGet: {path: /livez, port: 7317, scheme: HTTPS}
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            httpGet: {path: /readyz, port: 7317, scheme: HTTPS}
            periodSeconds: 3
            timeoutSeconds: 3
          # Keys and values may take a quarter of the memory.
          resources:
            requests: {cpu: 250m, memory: 1Gi}
            limits: {memory: 1Gi}
          securityContext: {allowPrivilegeEscalation: false, readOnlyRootFilesystem: true, capabilities: {drop: [ALL]}}
          volumeMounts:
            - {name: data, mountPath: /data}
            - {name: node-tls, mountPath: /tls/node, readOnly: true}
            - {name: admin-tls, mountPath: /tls/admin, readOnly: true} # for kvcli in `kubectl exec`
      volumes:
        - name: node-tls
          secret: {secretName: node-tls, defaultMode: 288} # 0440
        - name: admin-tls
          secret: {secretName: admin-tls, defaultMode: 288}
  volumeClaimTemplates:
    - metadata: {name: data}
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: {storage: 4Gi}
