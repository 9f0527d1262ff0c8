{{- if include "covenant.hasEtcd" . -}}
{{- $name := print (include "covenant.name" .) "-etcd" -}}
{{- $running := lookup "apps/v1" "StatefulSet" .Release.Namespace $name -}}
{{- $image := include "covenant.etcdImage" (list . $running) -}}
{{- $checksum := include "covenant.etcdChecksum" . -}}
{{- /* Kubernetes begins an upgrade by stopping the last pod, also if another one is down. */ -}}
{{- if and (eq (dig "status" "readyReplicas" 0 $running | int) 2) (not .Values.maintenance) -}}
{{- $isSame := eq (dig "metadata" "annotations" "checksum/pod" "" $running) $checksum -}}
{{- if not (and $isSame (eq (first $running.spec.template.spec.containers).image $image)) -}}
{{- range dig "status" "conditions" list (lookup "v1" "Pod" .Release.Namespace (print $name "-2")) -}}
{{- if and (eq .type "Ready") (eq .status "True") -}}
{{- fail (printf "this change restarts %s, and one of its members is down, so it would lose its majority; bring that member back first, or stop the coordinators with maintenance=true" $name) -}}
{{- end -}}
{{- end -}}
{{- end -}}
{{- end -}}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  {{- include "covenant.metadata" (list . "-etcd" "etcd") | nindent 2 }}
  annotations: { checksum/pod: {{ quote $checksum }} }
spec:
  serviceName: {{ include "covenant.name" . }}-members
  replicas: 3
  # No member is ready before it has a majority.
  podManagementPolicy: Parallel
  selector:
    matchLabels: {{- include "covenant.selector" (list . "etcd") | nindent 6 }}
  template: {{- include "covenant.etcdPod" (list . $image) | nindent 4 }}
  volumeClaimTemplates: {{- include "covenant.claim" .Values.etcd.storage | nindent 4 }}
---
{{ include "covenant.budget" (list . "-etcd" "etcd") }}
{{- end }}
