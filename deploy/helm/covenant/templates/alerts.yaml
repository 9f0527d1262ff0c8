{{- if .Values.alerts.enabled -}}
{{- $metadata := include "covenant.metadata" (list . "" "coordinator") | fromYaml -}}
{{- $_ := merge $metadata.labels .Values.alerts.labels -}}
{{- $secret := include "covenant.secret" (list . "monitor") | quote -}}
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata: {{- toYaml $metadata | nindent 2 }}
spec:
  selector:
    matchLabels: {{- include "covenant.selector" (list . "coordinator") | nindent 6 }}
  podMetricsEndpoints:
    - port: metrics
      scheme: https
      tlsConfig:
        serverName: {{ include "covenant.host" . }}
        ca: { secret: { name: {{ $secret }}, key: ca.crt } }
        cert: { secret: { name: {{ $secret }}, key: tls.crt } }
        keySecret: { name: {{ $secret }}, key: tls.key }
      # The alerts need a job for each cluster, whose name begins with "covenant".
      relabelings:
        - { action: replace, targetLabel: job, replacement: covenant/{{ .Release.Namespace }}/{{ .Release.Name }} }
        - { action: replace, targetLabel: instance, sourceLabels: [__meta_kubernetes_pod_name] }
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata: {{- toYaml $metadata | nindent 2 }}
spec: {{- .Files.Get "files/alerts.yml" | fromYaml | toYaml | nindent 2 }}
{{- end }}
