# A coordinator and two ledgers with mutual TLS. First create their secrets: see "Run on Kubernetes" in docs/operating/bank.md.
#
# replicas stays 1: a log has one writer.
# publishNotReadyAddresses: participants and operators must reach a server that is not ready, to finish or repair its work.
# shareProcessNamespace: the server must not be process 1, which cannot end by abort() when a write to its log fails.
# Secrets are mounted without subPath, so that renewals arrive.
---
apiVersion: v1
kind: Service
metadata: { name: coordinator }
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: { covenant: coordinator }
  ports: [{ name: grpc, port: 7400 }, { name: metrics, port: 7401 }]
---
apiVersion: apps/v1
kind: StatefulSet
metadata: { name: coordinator }
spec:
  serviceName: coordinator
  replicas: 1
  selector: { matchLabels: { covenant: coordinator } }
  template:
    metadata: { labels: { covenant: coordinator } }
    spec:
      automountServiceAccountToken: false
      shareProcessNamespace: true
      securityContext: { runAsNonRoot: true, fsGroup: 65532, seccompProfile: { type: RuntimeDefault } }
      containers:
        - name: covenant
          image: covenant:0.2.0
          args:
            - serve
            - --data-dir=/data/c1
            - --listen=0.0.0.0:7400
            - --metrics-listen=0.0.0.0:7401
          env: [{ name: COVENANT_TLS_DIR, value: /tls }]
          livenessProbe: { httpGet: { scheme: HTTPS, port: 7401, path: /livez }, timeoutSeconds: 5 }
          readinessProbe: { httpGet: { scheme: HTTPS, port: 7401, path: /readyz }, timeoutSeconds: 5 }
          resources: { requests: { cpu: 250m, memory: 512Mi } }
          securityContext: { allowPrivilegeEscalation: false, readOnlyRootFilesystem: true, capabilities: { drop: [ALL] } }
          volumeMounts: [{ name: data, mountPath: /data }, { name: tls, mountPath: /tls, readOnly: true }]
      volumes: [{ name: tls, secret: { secretName: coordinator-c1, defaultMode: 288 } }] # 0440
  volumeClaimTemplates:
    - metadata: { name: data }
      spec: { accessModes: [ReadWriteOnce], resources: { requests: { storage: 10Gi } } }
---
apiVersion: v1
kind: Service
metadata: { name: ledger-a }
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: { covenant: ledger-a }
  ports: [{ name: grpc, port: 7410 }, { name: metrics, port: 7421 }]
---
apiVersion: apps/v1
kind: StatefulSet
metadata: { name: ledger-a }
spec:
  serviceName: ledger-a
  replicas: 1
  selector: { matchLabels: { covenant: ledger-a } }
  template:
    metadata: { labels: { covenant: ledger-a } }
    spec:
      automountServiceAccountToken: false
      shareProcessNamespace: true
      securityContext: { runAsNonRoot: true, fsGroup: 65532, seccompProfile: { type: RuntimeDefault } }
      containers:
        - name: covenant
          image: covenant:0.2.0
          args:
            - ledger
            - --name=ledger-a
            - --data-dir=/data/ledger-a
            - --coordinator=https://coordinator:7400
            - --open=alice=500000:THB
            - --listen=0.0.0.0:7410
            - --metrics-listen=0.0.0.0:7421
          env: [{ name: COVENANT_TLS_DIR, value: /tls }]
          livenessProbe: { httpGet: { scheme: HTTPS, port: 7421, path: /livez }, timeoutSeconds: 5 }
          readinessProbe: { httpGet: { scheme: HTTPS, port: 7421, path: /readyz }, timeoutSeconds: 5 }
          resources: { requests: { cpu: 250m, memory: 512Mi } }
          securityContext: { allowPrivilegeEscalation: false, readOnlyRootFilesystem: true, capabilities: { drop: [ALL] } }
          volumeMounts: [{ name: data, mountPath: /data }, { name: tls, mountPath: /tls, readOnly: true }]
      volumes: [{ name: tls, secret: { secretName: participant-ledger-a, defaultMode: 288 } }] # 0440
  volumeClaimTemplates:
    - metadata: { name: data }
      spec: { accessModes: [ReadWriteOnce], resources: { requests: { storage: 10Gi } } }
---
apiVersion: v1
kind: Service
metadata: { name: ledger-b }
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: { covenant: ledger-b }
  ports: [{ name: grpc, port: 7410 }, { name: metrics, port: 7421 }]
---
apiVersion: apps/v1
kind: StatefulSet
metadata: { name: ledger-b }
spec:
  serviceName: ledger-b
  replicas: 1
  selector: { matchLabels: { covenant: ledger-b } }
  template:
    metadata: { labels: { covenant: ledger-b } }
    spec:
      automountServiceAccountToken: false
      shareProcessNamespace: true
      securityContext: { runAsNonRoot: true, fsGroup: 65532, seccompProfile: { type: RuntimeDefault } }
      containers:
        - name: covenant
          image: covenant:0.2.0
          args:
            - ledger
            - --name=ledger-b
            - --data-dir=/data/ledger-b
            - --coordinator=https://coordinator:7400
            - --open=bob=0:THB
            - --listen=0.0.0.0:7410
            - --metrics-listen=0.0.0.0:7421
          env: [{ name: COVENANT_TLS_DIR, value: /tls }]
          livenessProbe: { httpGet: { scheme: HTTPS, port: 7421, path: /livez }, timeoutSeconds: 5 }
          readinessProbe: { httpGet: { scheme: HTTPS, port: 7421, path: /readyz }, timeoutSeconds: 5 }
          resources: { requests: { cpu: 250m, memory: 512Mi } }
          securityContext: { allowPrivilegeEscalation: false, readOnlyRootFilesystem: true, capabilities: { drop: [ALL] } }
          volumeMounts: [{ name: data, mountPath: /data }, { name: tls, mountPath: /tls, readOnly: true }]
      volumes: [{ name: tls, secret: { secretName: participant-ledger-b, defaultMode: 288 } }] # 0440
  volumeClaimTemplates:
    - metadata: { name: data }
      spec: { accessModes: [ReadWriteOnce], resources: { requests: { storage: 10Gi } } }
