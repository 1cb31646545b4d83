# Two gateways for etcd's clients, at https://etcd.kvraft.svc:2379. See docs/operate/kubernetes.md.
apiVersion: v1
kind: Service
metadata: {name: etcd, namespace: kvraft}
spec:
  selector: {app.kubernetes.io/name: kvetcd}
  ports:
    - {name: etcd, port: 2379}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: {name: kvetcd, namespace: kvraft}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {app.kubernetes.io/name: kvetcd}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: kvetcd, namespace: kvraft}
spec:
  replicas: 2
  selector:
    matchLabels: {app.kubernetes.io/name: kvetcd}
  template:
    metadata:
      labels: {app.kubernetes.io/name: kvetcd}
    spec:
      automountServiceAccountToken: false
      enableServiceLinks: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        fsGroup: 10001
        seccompProfile: {type: RuntimeDefault}
      containers:
        - name: kvetcd
          image: kvraft
          imagePullPolicy: IfNotPresent
          command: [kvetcd]
          args:
            - "--listen=[::]:2379"
            - --advertise=https://etcd.kvraft.svc:2379
            - --endpoints=kvraft-0.peers.kvraft.svc,kvraft-1.peers.kvraft.svc,kvraft-2.peers.kvraft.svc
            - --tls-cert=/tls/tls.crt
            - --tls-key=/tls/tls.key
            - --tls-ca=/tls/ca.crt
            - --cluster-cert=/cluster-tls/tls.crt
            - --cluster-key=/cluster-tls/tls.key
            - --cluster-ca=/cluster-tls/ca.crt
            - --lend-to=etcd-client
            - --max-buffer-bytes=384MiB
          ports:
            - {name: etcd, containerPort: 2379}
          livenessProbe:
            httpGet: {path: /livez, port: 2379, scheme: HTTPS}
            timeoutSeconds: 5
          readinessProbe:
            httpGet: {path: /readyz, port: 2379, scheme: HTTPS}
            timeoutSeconds: 6
          resources:
            requests: {cpu: 100m, memory: 128Mi}
            limits: {memory: 1Gi}
          securityContext: {allowPrivilegeEscalation: false, readOnlyRootFilesystem: true, capabilities: {drop: [ALL]}}
          volumeMounts:
            - {name: tls, mountPath: /tls, readOnly: true}
            - {name: cluster-tls, mountPath: /cluster-tls, readOnly: true}
      volumes:
        - name: tls
          secret: {secretName: kvetcd-tls, defaultMode: 288} # 0440
        - name: cluster-tls
          secret: {secretName: kvetcd-cluster-tls, defaultMode: 288}
