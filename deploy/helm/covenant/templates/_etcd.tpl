{{/* The pod of an etcd member. Takes (list $ IMAGE). */}}
{{- define "covenant.etcdPod" -}}
{{- $ := first . -}}
metadata:
  labels: {{- include "covenant.selector" (list $ "etcd") | nindent 4 }}
  annotations: {{ toJson $.Values.podAnnotations }}
spec:
  {{- include "covenant.pod" (list $ "etcd") | nindent 2 }}
  containers:
    - name: etcd
      {{- include "covenant.container" . | nindent 6 }}
      command:
        - bash
        - -c
        - |
          {{- $.Files.Get "files/etcd" | trim | nindent 10 }}
      env:
        - { name: MEMBER, value: {{ include "covenant.name" $ }}-etcd }
        - { name: DOMAIN, value: {{ include "covenant.domain" $ }} }
        - { name: ALLOWED_HOST, value: {{ include "covenant.host" $ }} }
      ports:
        - { name: client, containerPort: 2379 }
        - { name: peer, containerPort: 2380 }
        - { name: health, containerPort: 2381 }
      # /health needs a majority, and a restart would not bring one back.
      startupProbe: { tcpSocket: { port: peer }, periodSeconds: 2, failureThreshold: 60 }
      livenessProbe: { tcpSocket: { port: peer }, timeoutSeconds: 5 }
      readinessProbe: { httpGet: { port: health, path: /health }, timeoutSeconds: 5, periodSeconds: 5 }
      resources: {{ toJson $.Values.etcd.resources }}
      volumeMounts: [{ name: data, mountPath: /data }, { name: tls, mountPath: /tls, readOnly: true }]
  volumes:
    - {{ include "covenant.secretVolume" (list "tls" (include "covenant.secret" (list $ "coordinator"))) }}
{{- end }}

{{/*
Changes with everything that is worth a restart of etcd, which a new tag of ours is not. The version is that of
deploy/Containerfile.
*/}}
{{- define "covenant.etcdChecksum" -}}
{{ print "etcd v3.5.37" (include "covenant.etcdPod" (list . .Values.image.repository)) | sha256sum }}
{{- end }}

{{/*
The image of the etcd members. Takes (list $ THE_STATEFULSET_THAT_RUNS). The one that runs is kept, unless it has never
worked on all members.
*/}}
{{- define "covenant.etcdImage" -}}
{{- $ := first . -}}
{{- $running := last . -}}
{{- $image := include "covenant.image" (list $ "-tools") -}}
{{- if $.Values.etcd.tag -}}
{{- $image = printf "%s:%s-tools" $.Values.image.repository $.Values.etcd.tag -}}
{{- else if eq (dig "metadata" "annotations" "checksum/pod" "" $running) (include "covenant.etcdChecksum" $) -}}
{{- $own := (first $running.spec.template.spec.containers).image -}}
{{- with $running.status -}}
{{- if and .readyReplicas (eq .currentRevision .updateRevision) }}{{ $image = $own }}{{ end -}}
{{- end -}}
{{- end -}}
{{ $image }}
{{- end }}
