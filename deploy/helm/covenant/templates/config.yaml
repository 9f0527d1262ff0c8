{{- /* A coordinator would refuse to start on another log. It is kinder to refuse the upgrade. */ -}}
{{- $log := include "covenant.log" . -}}
{{- with (lookup "v1" "ConfigMap" .Release.Namespace (include "covenant.name" .)).data -}}
{{- if and (ne (include "covenant.store" .log) (include "covenant.store" $log)) (ne .maintenance "true") (not $.Values.maintenance) -}}
{{- fail (printf "the log would change from %s to %s; set maintenance=true, and move it as docs/operating/kubernetes.md says" .log $log) -}}
{{- end -}}
{{- end -}}
apiVersion: v1
kind: ConfigMap
metadata: {{- include "covenant.metadata" (list . "" "coordinator") | nindent 2 }}
data:
  covenant.toml: |
    {{- include "covenant.config" . | trim | nindent 4 }}
  backup.toml: |
    {{- include "covenant.databases" (include "covenant.backupDatabases" . | fromJson) | trim | nindent 4 }}
  access: {{ print (trim .Values.tls.access) "\n" | toJson }}
  endpoint: {{ include "covenant.endpoint" . | quote }}
  log: {{ quote $log }}
  store: {{ include "covenant.store" $log | quote }}
  maintenance: {{ quote .Values.maintenance }}
