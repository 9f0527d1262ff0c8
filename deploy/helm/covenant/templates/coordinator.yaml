{{- $files := include "covenant.files" (list . "coordinator" .Values.databases) | fromYamlArray -}}
{{- range $name, $secret := dict "tls" .Values.etcd.tlsSecret "login" .Values.etcd.passwordSecret -}}
{{- if $secret -}}
{{- $volume := include "covenant.secretVolume" (list (print "etcd-" $name) $secret) | fromYaml -}}
{{- $files = append $files (dict "path" (print "/etcd/" $name) "volume" $volume) -}}
{{- end -}}
{{- end -}}
{{- with (.Values.log).secret -}}
{{- $files = append $files (dict "path" "/log" "volume" (include "covenant.secretVolume" (list "log-login" .) | fromYaml)) -}}
{{- end -}}
{{- if .Values.maintenance }}{{ $files = concat $files (include "covenant.backupFiles" . | fromYamlArray) }}{{ end -}}
{{- $annotations := dict "checksum/config" (include "covenant.config" . | sha256sum) -}}
{{- $hasVolumes := ne (include "covenant.hasVolumes" .) "" -}}
{{- if not $hasVolumes }}{{ $_ := set $annotations "cluster-autoscaler.kubernetes.io/safe-to-evict-local-volumes" "data" }}{{ end -}}
{{- with lookup "apps/v1" "StatefulSet" .Release.Namespace (include "covenant.name" .) -}}
{{- $delete := printf "`kubectl -n %s delete statefulset %s`" $.Release.Namespace .metadata.name -}}
{{- if and $.Values.maintenance (not .spec.volumeClaimTemplates) (gt (int .spec.replicas) 1) (not (.status).readyReplicas) -}}
{{- fail (printf "maintenance deletes the pods, and none is ready, so they may have the only copy of the last decisions; save /data/log of each with `kubectl cp`, and then run %s" $delete) -}}
{{- end -}}
{{- /* Kubernetes would refuse this change too, but only after Helm has changed the other objects. */ -}}
{{- if eq (empty .spec.volumeClaimTemplates) $hasVolumes -}}
{{- fail (printf "the coordinators would gain or lose their volumes. To move the log, follow docs/operating/kubernetes.md; if it is in PostgreSQL already, first run %s" $delete) -}}
{{- end -}}
{{- end -}}
{{- $readyAfter := ternary 0 (dig "readyAfterSeconds" 35 .Values.AsMap) (eq (include "covenant.log" .) "volume") -}}
apiVersion: apps/v1
kind: StatefulSet
metadata: {{- include "covenant.metadata" (list . "" "coordinator") | nindent 2 }}
spec:
  serviceName: {{ include "covenant.name" . }}-members
  replicas: {{ ternary 1 (include "covenant.replicas" .) .Values.maintenance }}
  # A member that has lost its volume waits for a copy from another, so no pod may wait for the one before it.
  podManagementPolicy: Parallel
  selector:
    matchLabels: {{- include "covenant.selector" (list . "coordinator") | nindent 6 }}
  template:
    metadata:
      labels: {{- include "covenant.selector" (list . "coordinator") | nindent 8 }}
      annotations: {{ merge $annotations .Values.podAnnotations | toJson }}
    spec:
      {{- include "covenant.pod" (list . "coordinator") | nindent 6 }}
      # A coordinator exits at most 5 s after its drain.
      terminationGracePeriodSeconds: {{ add 10 (div (add 999 (dig "sessions" "drain_ms" 10000 .Values.config)) 1000) }}
      containers:
        - name: covenant
          {{- include "covenant.container" (list . (include "covenant.image" (list . (ternary "-tools" "" .Values.maintenance)))) | nindent 10 }}
          {{- if .Values.maintenance }}
          # This pod is replaced last, when the others are ready, and they may need its log for that. So it serves meanwhile.
          command: [bash, -c, "until grep -qx false /etc/covenant/maintenance; do sleep 1; done; exec covenant serve"]
          {{- else }}
          args: [serve]
          startupProbe: { httpGet: { scheme: HTTPS, port: metrics, path: /livez }, periodSeconds: 2, failureThreshold: 60 }
          livenessProbe: { httpGet: { scheme: HTTPS, port: metrics, path: /livez }, timeoutSeconds: 5 }
          readinessProbe:
            httpGet: { scheme: HTTPS, port: metrics, path: /readyz }
            timeoutSeconds: 5
            periodSeconds: 5
            {{- with int $readyAfter }}
            # An upgrade of parallel pods and a drain both ignore minReadySeconds.
            initialDelaySeconds: {{ . }}
            {{- end }}
          {{- end }}
          env:
            - { name: COVENANT_CONFIG, value: /etc/covenant/covenant.toml }
            {{- if and .Values.etcd.url (not .Values.etcd.tlsSecret) }}
            # The file is shared with the pods that an upgrade has not replaced yet, and they may not know this key.
            - { name: COVENANT_CLUSTER__INSECURE, value: "true" }
            {{- end }}
            {{- range .Values.env }}
            - {{ toJson . }}
            {{- end }}
          ports: [{ name: api, containerPort: 7400 }, { name: metrics, containerPort: 7401 }]
          resources: {{ toJson .Values.resources }}
          volumeMounts:
            - { name: data, mountPath: /data }
            {{- include "covenant.mounts" $files | trim | nindent 12 }}
            {{- range .Values.volumeMounts }}
            - {{ toJson . }}
            {{- end }}
      volumes:
        {{- include "covenant.volumes" $files | trim | nindent 8 }}
        {{- range .Values.volumes }}
        - {{ toJson . }}
        {{- end }}
  {{- if $hasVolumes }}
  volumeClaimTemplates: {{- include "covenant.claim" .Values.storage | nindent 4 }}
  {{- else }}
        - { name: data, emptyDir: {} }
  {{- end }}
---
{{ include "covenant.budget" (list . "" "coordinator") }}
