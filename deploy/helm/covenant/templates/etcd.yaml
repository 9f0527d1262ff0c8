{{- if and .Values.highAvailability (not .Values.etcd.url) -}}
apiVersion: apps/v1
kind: StatefulSet
metadata: {{- include "covenant.metadata" (list . "-etcd" "etcd") | nindent 2 }}
spec:
  serviceName: {{ include "covenant.name" . }}-members
  replicas: 3
  # No member is ready before it has a majority.
  podManagementPolicy: Parallel
  selector:
    matchLabels: {{- include "covenant.selector" (list . "etcd") | nindent 6 }}
  template:
    metadata:
      labels: {{- include "covenant.selector" (list . "etcd") | nindent 8 }}
      annotations: {{ toJson .Values.podAnnotations }}
    spec:
      {{- include "covenant.pod" (list . "etcd") | nindent 6 }}
      containers:
        - name: etcd
          {{- include "covenant.container" (list . "-tools") | nindent 10 }}
          command:
            - bash
            - -c
            - |
              {{- .Files.Get "files/etcd" | trim | nindent 14 }}
          env:
            - { name: MEMBER, value: {{ include "covenant.name" . }}-etcd }
            - { name: DOMAIN, value: {{ include "covenant.domain" . }} }
            - { name: ALLOWED_HOST, value: {{ include "covenant.host" . }} }
          ports:
            - { name: client, containerPort: 2379 }
            - { name: peer, containerPort: 2380 }
            - { name: health, containerPort: 2381 }
          # /health needs a majority, and a restart would not bring one back.
          startupProbe: { tcpSocket: { port: peer }, periodSeconds: 2, failureThreshold: 60 }
          livenessProbe: { tcpSocket: { port: peer }, timeoutSeconds: 5 }
          readinessProbe: { httpGet: { port: health, path: /health }, timeoutSeconds: 5, periodSeconds: 5 }
          resources: {{ toJson .Values.etcd.resources }}
          volumeMounts: [{ name: data, mountPath: /data }, { name: tls, mountPath: /tls, readOnly: true }]
      volumes:
        - {{ include "covenant.secretVolume" (list "tls" (include "covenant.secret" (list . "coordinator"))) }}
  volumeClaimTemplates: {{- include "covenant.claim" .Values.etcd.storage | nindent 4 }}
---
{{ include "covenant.budget" (list . "-etcd" "etcd") }}
{{- end }}
