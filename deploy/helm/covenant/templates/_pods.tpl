{{/* What all pods have in common. Takes (list $ COMPONENT). */}}
{{- define "covenant.pod" -}}
{{- $ := first . -}}
{{- $component := last . -}}
automountServiceAccountToken: false
enableServiceLinks: false
# A server calls abort() when an fsync fails, which process 1 cannot do.
shareProcessNamespace: true
securityContext:
  {{- $fixed := dict "runAsNonRoot" true "fsGroupChangePolicy" "OnRootMismatch" "seccompProfile" (dict "type" "RuntimeDefault") }}
  {{- mergeOverwrite $fixed $.Values.podSecurityContext | toYaml | nindent 2 }}
{{- with $.Values.image.pullSecrets }}
imagePullSecrets:
  {{- range . }}
  - name: {{ quote . }}
  {{- end }}
{{- end }}
nodeSelector: {{ toJson $.Values.nodeSelector }}
tolerations: {{ toJson $.Values.tolerations }}
{{- if has (last .) (list "coordinator" "etcd") }}
topologySpreadConstraints:
  {{- range $key := list "kubernetes.io/hostname" "topology.kubernetes.io/zone" }}
  - topologyKey: {{ $key }}
    maxSkew: 1
    whenUnsatisfiable: ScheduleAnyway
    labelSelector: { matchLabels: {{ include "covenant.selector" (list $ $component) | fromYaml | toJson }} }
  {{- end }}
{{- end }}
{{- end }}

{{/* What all containers have in common. Takes (list $ IMAGE). */}}
{{- define "covenant.container" -}}
image: {{ last . | quote }}
imagePullPolicy: {{ (first .).Values.image.pullPolicy }}
terminationMessagePolicy: FallbackToLogsOnError
securityContext: { allowPrivilegeEscalation: false, readOnlyRootFilesystem: true, capabilities: { drop: [ALL] } }
{{- end }}

{{/*
The volumes of a pod, as a YAML list of { volume, path }. Takes (list $ ROLE DATABASES).
Nothing is mounted with subPath, so that renewed certificates and changed passwords arrive.
*/}}
{{- define "covenant.files" -}}
{{- $ := first . -}}
- path: /etc/covenant
  volume: { name: config, configMap: { name: {{ include "covenant.name" $ }} } }
- path: /tls
  volume: {{ include "covenant.secretVolume" (list "tls" (include "covenant.secret" (list $ (index . 1)))) }}
{{- $databases := last . }}
{{- range $at, $name := keys $databases | sortAlpha }}
- path: /databases/{{ $name }}
  volume: {{ include "covenant.secretVolume" (list (print "database-" $at) (get $databases $name).secret) }}
{{- end }}
{{- end }}

{{/* Only the pod's group may read it: 288 is the mode 0440. Takes (list NAME SECRET). */}}
{{- define "covenant.secretVolume" -}}
{ name: {{ first . }}, secret: { secretName: {{ last . | quote }}, defaultMode: 288 } }
{{- end }}

{{/* Takes the list of "covenant.files". */}}
{{- define "covenant.mounts" -}}
{{- range . }}
- { name: {{ .volume.name }}, mountPath: {{ quote .path }}, readOnly: {{ not .writable }} }
{{- end }}
{{- end }}

{{- define "covenant.volumes" -}}
{{- range . }}
- {{ toJson .volume }}
{{- end }}
{{- end }}

{{/* The backups, and room for the temporary files of a backup or a restore, in the form of "covenant.files". */}}
{{- define "covenant.backupFiles" -}}
- { path: /tmp, writable: true, volume: { name: tmp, emptyDir: {} } }
{{- with .Values.backup.claim }}
- { path: /backups, writable: true, volume: { name: backups, persistentVolumeClaim: { claimName: {{ quote . }} } } }
{{- end }}
{{- end }}

{{/* Takes a value `storage`. A claim outlives its pod and the release. */}}
{{- define "covenant.claim" -}}
- metadata: { name: data }
  spec:
    accessModes: [ReadWriteOnce]
    resources: { requests: { storage: {{ quote .size }} } }
    {{- with .className }}
    storageClassName: {{ quote . }}
    {{- end }}
{{- end }}

{{/*
Takes (list $ SUFFIX COMPONENT). A pod that is not ready may always be evicted if it has a volume. Without one, it may
have the only copy of decisions that the log's database has lost, so it stays while the others are not ready either.
*/}}
{{- define "covenant.budget" -}}
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: {{- include "covenant.metadata" . | nindent 2 }}
spec:
  maxUnavailable: 1
  unhealthyPodEvictionPolicy: {{ if include "covenant.hasVolumes" (first .) }}AlwaysAllow{{ else }}IfHealthyBudget{{ end }}
  selector:
    matchLabels: {{- include "covenant.selector" . | nindent 6 }}
{{- end }}
