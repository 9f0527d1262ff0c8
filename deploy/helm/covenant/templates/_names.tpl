{{/* Short enough for the names that Kubernetes derives from those of a CronJob and a StatefulSet. */}}
{{- define "covenant.name" -}}
{{- $name := ternary .Release.Name (print .Release.Name "-covenant") (contains "covenant" .Release.Name) -}}
{{- if not (regexMatch "^[a-z][a-z0-9-]{0,44}$" $name) -}}
{{- fail (printf "%s cannot name a Service; give the release a name that begins with a letter, has no dot, and is shorter than 37 characters" $name) -}}
{{- end -}}
{{- $name -}}
{{- end }}

{{/* The host name at which applications reach the coordinators. */}}
{{- define "covenant.host" -}}
{{ include "covenant.name" . }}.{{ .Release.Namespace }}.svc
{{- end }}

{{/* The domain of the pods of the coordinators and of etcd. */}}
{{- define "covenant.domain" -}}
{{ include "covenant.name" . }}-members.{{ .Release.Namespace }}.svc
{{- end }}

{{/* Where the log is: "volume", or its URL. After --reuse-values, the values of newer charts are absent, such as `log`. */}}
{{- define "covenant.log" -}}
{{- if (.Values.log).url -}}
{{ .Values.log.url }}
{{- else if .Values.etcd.url -}}
{{ .Values.etcd.url }}
{{- else if .Values.highAvailability -}}
etcd://
{{- range $at := until 3 }}{{ if $at }},{{ end }}{{ include "covenant.name" $ }}-etcd-{{ $at }}.{{ include "covenant.domain" $ }}:2379{{ end -}}
/{{ .Values.etcd.prefix }}
{{- else -}}
volume
{{- end -}}
{{- end }}

{{/* Takes a log's place, and leaves out the hosts and the login, which may change while the log stays the same. */}}
{{- define "covenant.store" -}}
{{ regexReplaceAll "(ql)?://[^/]*|[?].*" . "" }}
{{- end }}

{{/* Not empty if the chart runs etcd. */}}
{{- define "covenant.hasEtcd" -}}
{{ if and .Values.highAvailability (not .Values.etcd.url) (not (.Values.log).url) }}true{{ end }}
{{- end }}

{{/* Not empty if the coordinators have volumes. */}}
{{- define "covenant.hasVolumes" -}}
{{ if or (not (.Values.log).url) .Values.log.keepVolumes }}true{{ end }}
{{- end }}

{{- define "covenant.replicas" -}}
{{ ternary 1 (int .Values.replicas) (eq (include "covenant.log" .) "volume") }}
{{- end }}

{{/* The URLs of all coordinators, with which a client finds a new owner fastest. */}}
{{- define "covenant.endpoint" -}}
{{- range $at := until (int (include "covenant.replicas" .)) -}}
{{ if $at }},{{ end }}https://{{ include "covenant.name" $ }}-{{ $at }}.{{ include "covenant.domain" $ }}:7400
{{- end -}}
{{- end }}

{{/* The Secret with the credentials of a role. Takes (list $ ROLE). */}}
{{- define "covenant.secret" -}}
{{- $ := first . -}}
{{ get $.Values.tls.secrets (last .) | default (printf "%s-%s" (include "covenant.name" $) (last .)) }}
{{- end }}

{{/* Takes (list $ SUFFIX). */}}
{{- define "covenant.image" -}}
{{- $ := first . -}}
{{- $repository := required "set image.repository to where you have pushed the image" $.Values.image.repository -}}
{{ $repository | default "covenant" }}:{{ $.Values.image.tag | default $.Chart.AppVersion }}{{ last . }}
{{- end }}

{{/* The labels that never change. Takes (list $ COMPONENT). */}}
{{- define "covenant.selector" -}}
app.kubernetes.io/name: covenant
app.kubernetes.io/instance: {{ (first .).Release.Name | quote }}
app.kubernetes.io/component: {{ last . }}
{{- end }}

{{/* Takes (list $ SUFFIX COMPONENT). */}}
{{- define "covenant.metadata" -}}
{{- $ := first . -}}
name: {{ include "covenant.name" $ }}{{ index . 1 }}
namespace: {{ $.Release.Namespace | quote }}
labels:
  {{- include "covenant.selector" . | nindent 2 }}
  app.kubernetes.io/version: {{ $.Chart.AppVersion | quote }}
  app.kubernetes.io/managed-by: {{ $.Release.Service }}
{{- end }}
